package entity

import (
	"errors"
	"time"
)

// RestartRouter restarts the router as if it had failed.
func (es *Entities[S, E]) RestartRouter() { es.router.Restart(errors.New("a test")) }

// SetCommandLimit changes the time after which a command blocks its key. No command may start concurrently.
func (es *Entities[S, E]) SetCommandLimit(d time.Duration) { es.commandLimit = d }
