package redistest

import (
	"os"
	"strings"
)

// checkUser is the ACL user of checkSnapshot, which a test's password does not lock out.
const checkUser = "redistest"

// checkSnapshot fails the test if the server cannot load a snapshot of its data: such a server
// would not start again. A server that the test has ended, or left unable to save, has no
// snapshot to check.
func (s *Server) checkSnapshot() {
	if !s.Running() || OnInProcessRedis() {
		return
	}
	s.Resume()
	login := []string{"AUTH", checkUser, "any"}
	if reply, _, _ := s.send(login); reply != "+OK" {
		return
	}
	reply, _, err := s.send(login, []string{"DEBUG", "RELOAD"})
	if err != nil || strings.Contains(reply, "Error trying to load") {
		log, _ := os.ReadFile(s.logFile())
		s.t.Errorf("redistest: the server on %s cannot load its own snapshot (reply %q, error %v); its log:\n%s", s.Addr, reply, err, log)
	}
}
