// Package archtest tests the structure of the repository: the allowed imports between packages, the
// coding rules, and the listing of the public API. It contains only tests.
package archtest
