// Package server is what "evtlog serve" runs: a runtime from one file, served over HTTP.
// Read config.go first; Start in server.go puts the parts together. catalog.go opens the streams, and
// routes.go has the paths beside them. describe.go has the text of --check and of the start. operations.go
// checks the rights of operators on the port, and passes their commands to package adminapi.
package server
