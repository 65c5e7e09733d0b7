package entity

import "errors"

// RestartRouter makes the router fail.
func (es *Entities[S, E]) RestartRouter() { es.router.Restart(errors.New("a test")) }
