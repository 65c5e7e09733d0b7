package supervise

import (
	"cmp"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
)

// Defaults of Policy.
const (
	DefaultMin         = 100 * time.Millisecond
	DefaultMax         = 10 * time.Second
	DefaultMaxRestarts = 10
	DefaultWithin      = time.Minute
	DefaultHealthy     = 30 * time.Second
)

// Policy is the restart policy of a supervisor. Zero fields have the documented defaults.
type Policy struct {
	// Min and Max bound the ceiling of the random pause before a restart: Min
	// for the first, doubled for each further one, never above Max. Zero means
	// 100 ms and 10 s.
	Min, Max time.Duration
	// MaxRestarts is the number of restarts after a panic that are allowed within Within; after
	// one more panic the component is Failed. Returned errors do not count. Zero means 10, a
	// negative value allows none.
	MaxRestarts int
	// Within is the window that MaxRestarts counts in. Zero means 1 minute.
	Within time.Duration
	// Healthy is how long a component must have been ready for its failure to
	// count as the first one again. Zero means 30 s.
	Healthy time.Duration
}

func (p Policy) withDefaults() Policy {
	p.Min = cmp.Or(p.Min, DefaultMin)
	p.Max = cmp.Or(p.Max, max(DefaultMax, p.Min))
	p.Within = cmp.Or(p.Within, DefaultWithin)
	p.Healthy = cmp.Or(p.Healthy, DefaultHealthy)
	p.MaxRestarts = cmp.Or(p.MaxRestarts, DefaultMaxRestarts)
	return p
}

// Check returns an *evtlog.ConfigError that names the first rejected field, or nil.
func (p Policy) Check() error {
	p = p.withDefaults()
	for _, f := range []struct {
		name  string
		value time.Duration
	}{{"Min", p.Min}, {"Max", p.Max}, {"Within", p.Within}, {"Healthy", p.Healthy}} {
		if f.value < 0 {
			return &evtlog.ConfigError{Field: f.name, Value: f.value.String(), Reason: "it must not be negative; 0 means the default"}
		}
	}
	if p.Max < p.Min {
		return &evtlog.ConfigError{Field: "Max", Value: p.Max.String(), Reason: fmt.Sprintf("it is below Min (%s)", p.Min)}
	}
	return nil
}
