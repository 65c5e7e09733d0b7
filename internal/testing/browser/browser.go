//go:build tooltests

// Package browser drives a headless Chromium: for the tests of the web pages, and for the
// pictures in the documentation.
package browser

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/heapprofiler"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// Browser is a running Chromium.
type Browser struct {
	ctx  context.Context
	stop context.CancelFunc
}

// Start starts the Chromium that is on PATH. Without one it fails: scripts/test.sh --tools
// installs it.
func Start(ctx context.Context) (*Browser, error) {
	path := ""
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if found, err := exec.LookPath(name); err == nil && path == "" {
			path = found
		}
	}
	if path == "" {
		return nil, errors.New("no chromium is on PATH; run scripts/test.sh --tools, which installs it")
	}
	ctx, stop := chromedp.NewContext(ctx, chromedp.WithAllocatorOptions(chromedp.ExecPath(path), chromedp.ModifyCmdFunc(prepare), chromedp.Flag("enable-precise-memory-info", true)))
	if err := chromedp.Do(ctx); err != nil {
		stop()
		return nil, fmt.Errorf("start %s: %w", path, err)
	}
	return &Browser{ctx: ctx, stop: stop}, nil
}

// Close ends the browser with all its pages.
func (b *Browser) Close() { b.stop() }

// View is the size, in CSS pixels, and the colour scheme of a page. Animations are always disabled.
type View struct {
	Width, Height int64
	Dark          bool
}

// Page is an open page. Its methods are for one goroutine.
type Page struct {
	ctx   context.Context
	close context.CancelFunc

	mu       sync.Mutex
	requests []string
	faults   []string
}

// Open opens a page and waits until it is loaded.
func (b *Browser) Open(url string, v View) (*Page, error) {
	p := &Page{}
	p.ctx, p.close = chromedp.NewContext(b.ctx, chromedp.WithListener(p.recordEvent))
	err := p.SetView(v)
	if err == nil {
		err = p.Go(url)
	}
	if err != nil {
		p.close()
		return nil, fmt.Errorf("open %s: %w", url, err)
	}
	return p, nil
}

// Go loads another address in the page, and waits until it is loaded.
func (p *Page) Go(url string) error { return chromedp.Do(p.ctx, chromedp.Navigate(url)) }

// SetView changes how the page is displayed.
func (p *Page) SetView(v View) error {
	scheme := "light"
	if v.Dark {
		scheme = "dark"
	}
	if err := chromedp.Do(p.ctx, chromedp.EmulateViewport(v.Width, v.Height)); err != nil {
		return err
	}
	_, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: scheme}, {Name: "prefers-reduced-motion", Value: "reduce"},
	}})
	return err
}

// recordEvent records the page's requests and the browser's errors.
func (p *Page) recordEvent(event any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		p.requests = append(p.requests, e.Request.URL)
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelError {
			p.faults = append(p.faults, e.Entry.Text+" "+e.Entry.URL)
		}
	case *runtime.EventExceptionThrown:
		what := e.ExceptionDetails.Text
		if e.ExceptionDetails.Exception != nil {
			what += " " + e.ExceptionDetails.Exception.Description
		}
		p.faults = append(p.faults, what)
	}
}

// Requests returns every address that the page has asked for.
func (p *Page) Requests() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.requests)
}

// Errors returns what the browser has reported as an error: exceptions, rejections by the
// page's policy, failed requests.
func (p *Page) Errors() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.faults)
}

// Close closes the page.
func (p *Page) Close() { p.close() }

// Eval returns the value of an expression in the page; a promise is waited for.
func Eval[T any](p *Page, expression string) (T, error) {
	value, err := chromedp.Run(p.ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		err = fmt.Errorf("%.200s: %w", expression, err)
	}
	return value, err
}

// Until waits until an expression is true, and returns how long that took.
func (p *Page) Until(expression string, within time.Duration) (time.Duration, error) {
	began := time.Now()
	for {
		so, err := Eval[bool](p, "Boolean("+expression+")")
		took := time.Since(began)
		if err != nil {
			return took, err
		}
		if so {
			return took, nil
		}
		if took > within {
			return took, fmt.Errorf("not within %s: %s", within, expression)
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-p.ctx.Done():
			return took, p.ctx.Err()
		}
	}
}

// These constants are special keys for Press.
const (
	Tab       = kb.Tab
	Enter     = kb.Enter
	Backspace = kb.Backspace
	Escape    = kb.Escape
	ArrowLeft = kb.ArrowLeft
)

// Press presses one key after the other.
func (p *Page) Press(keys string) error { return chromedp.Do(p.ctx, chromedp.KeyEvent(keys)) }

// Drag moves the pointer from one point to another with its button down.
func (p *Page) Drag(fromX, fromY, toX, toY float64) error {
	return chromedp.Do(p.ctx,
		chromedp.MouseEvent(input.DispatchMouseEventTypeMousePressed, fromX, fromY, chromedp.ButtonLeft, chromedp.ClickCount(1)),
		chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, (fromX+toX)/2, (fromY+toY)/2, chromedp.ButtonLeft),
		chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, toX, toY, chromedp.ButtonLeft),
		chromedp.MouseEvent(input.DispatchMouseEventTypeMouseReleased, toX, toY, chromedp.ButtonLeft, chromedp.ClickCount(1)),
	)
}

// Memory returns the size of the page's JavaScript heap in MiB, after a garbage collection.
func (p *Page) Memory() (float64, error) {
	if _, err := chromedp.Call(p.ctx, heapprofiler.CollectGarbage, cdp.Empty{}); err != nil {
		return 0, err
	}
	usage, err := chromedp.Call(p.ctx, runtime.GetHeapUsage, cdp.Empty{})
	return usage.UsedSize / (1 << 20), err
}

// Screenshot returns the visible area as a PNG image.
func (p *Page) Screenshot() ([]byte, error) { return chromedp.Run(p.ctx, chromedp.CaptureScreenshot()) }
