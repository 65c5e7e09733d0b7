package doctor

import (
	"fmt"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// diagnoseHealth lists the components of a running server or program that are not ready. Unless only is
// "", it omits the components of other streams.
func diagnoseHealth(health runtime.Health, only evtlog.StreamName) (list []Diagnosis) {
	for _, c := range health.Components {
		inStream, isOfStream := strings.CutPrefix(c.Path+"/", "stream/")
		isOfOtherStream := only != "" && isOfStream && !strings.HasPrefix(inStream, only.String()+"/")
		if c.State != notice.Ready && !isOfOtherStream {
			list = append(list, diagnoseComponent(c))
		}
	}
	if len(list) == 0 {
		return []Diagnosis{{Check: "health", State: OK, Detail: "the components of the running process are ready"}}
	}
	return list
}

func diagnoseComponent(c runtime.Component) Diagnosis {
	detail := fmt.Sprintf("%s is %s", c.Path, c.State)
	if c.Err != nil {
		detail += ": " + c.Err.Error()
	}
	if c.State == notice.Failed && c.Path == "archive" { // only the running process can read a deleted file
		return failed("health", detail, "save the records before you stop the process")
	}
	if c.State == notice.Failed {
		return failed("health", detail, "fix the cause, and restart the process")
	}
	return Diagnosis{Check: "health", State: Warning, Detail: detail}
}
