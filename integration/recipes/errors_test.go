package recipes

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// outcomeOfAppend appends a record, and reports whether the record was written.
func outcomeOfAppend(ctx context.Context, stream *runtime.Stream, fields ...evtlog.Field) string {
	_, err := stream.Append(ctx, fields...)
	if uncertain, ok := errors.AsType[*evtlog.UncertainError](err); ok {
		// ctx has probably ended, so Resolve needs a new deadline.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		err = stream.Resolve(ctx, uncertain.ID)
	}
	switch {
	case err == nil:
		return "written"
	case errors.As(err, new(*evtlog.UncertainError)):
		return "still uncertain"
	default:
		return "not written"
	}
}

func Example_errorsOfAnAppend() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "evtlog")
	if err != nil {
		log.Panic(err)
	}
	defer os.RemoveAll(dir)
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		log.Panic(err)
	}
	defer rt.Stop(ctx)
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		log.Panic(err)
	}

	_, err = orders.Append(ctx, evtlog.F("invoice", strings.Repeat("x", 2<<20)))
	if errors.Is(err, evtlog.ErrTooLarge) {
		fmt.Println(err)
	}
	if tooLarge, ok := errors.AsType[*evtlog.TooLargeError](err); ok {
		fmt.Println("limit:", tooLarge.Limit)
	}

	fmt.Println(outcomeOfAppend(ctx, orders, evtlog.F("total", "12.5")))
	fmt.Println(outcomeOfAppend(ctx, orders, evtlog.F("id", "42")))
	// Output:
	// record of 2097159 bytes exceeds the limit of 1048576 bytes; store the payload elsewhere and append a reference
	// limit: 1048576
	// written
	// not written
}
