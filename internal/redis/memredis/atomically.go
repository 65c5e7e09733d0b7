package memredis

// Atomically runs a Go function in the way that EVAL runs a Lua script, but on the caller's goroutine, and returns the
// function's error. No other command runs meanwhile, so script must not block.
//
// call runs one command, and ignores the memory limit. Its reply is nil, a string, an integer or a list of replies. The
// caller may reuse the slice of words afterwards.
func (s *Server) Atomically(script func(call func(words ...string) (any, error)) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.serveBlocked()
	s.db.advanceClock()
	caller, args := &client{server: s}, new(arguments)
	return script(func(words ...string) (any, error) {
		cmd, err := parseCommand(words, dataCommands)
		if err != nil {
			return nil, err
		}
		reply := cmd.callWithoutBlocking(caller, args)
		if failure, failed := reply.(errorReply); failed {
			return nil, failure
		}
		return reply, nil
	})
}
