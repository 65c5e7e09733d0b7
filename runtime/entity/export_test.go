package entity

import "errors"

// RestartRouter restarts the router as if it had failed.
func (es *Entities[S, E]) RestartRouter() { es.router.Restart(errors.New("a test")) }
