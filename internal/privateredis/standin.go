package privateredis

import "github.com/evtlog/evtlog/internal/standin"

// startStandIn serves the stand-in on the socket.
func (r *Redis) startStandIn(socket string) error {
	server, err := standin.Listen("unix", socket)
	if err != nil {
		return err
	}
	r.stop = server.Close
	return nil
}
