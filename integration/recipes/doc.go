// Package recipes tests the functions that the manual gives its readers to copy. recipes_test.go has
// them letter for letter; integration.TestDocumentedCode fails if a page differs.
package recipes
