//go:build tooltests

// Command screenshots makes the pictures in docs/img from the running demonstration and the example game:
//
//	go run -tags tooltests ./internal/testing/screenshots
//
// It takes about three minutes, because the time axis has to fill. The pictures need the
// fonts Inter and Noto Color Emoji (Debian: fonts-inter, fonts-noto-color-emoji).
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/internal/testing/browser"
)

// pictures are the files in docs/img, and whether each has dark colours.
var pictures = map[string]bool{"console.png": false, "console-dark.png": true}

// minute makes the axis of the console one minute long.
const minute = `(s => { s.value = 60000; s.dispatchEvent(new Event("change")) })(document.querySelector("select"))`

// pauseAudit pauses a group, so that the pictures show a lag. The demo's own button would resume the
// group before the pictures are taken.
const pauseAudit = `fetch("console/act", {
	method: "POST", headers: {"Content-Type": "application/json"},
	body: JSON.stringify({do: "pause", stream: "cm/feed", group: "audit"}),
}).then(reply => reply.ok)`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, filepath.Join("docs", "img"))
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "screenshots:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir string) error {
	if _, err := os.Stat("go.mod"); err != nil {
		return errors.New("run this in the top folder of the repository")
	}
	tmp, err := os.MkdirTemp("", "screenshots-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	if out, err := exec.CommandContext(ctx, "go", "build", "-o", tmp, "./cmd/evtlog", "./examples/gameserver").CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	b, err := browser.Start(ctx)
	if err != nil {
		return err
	}
	defer b.Close()
	game := exec.Command(filepath.Join(tmp, "gameserver"), "-addr", "127.0.0.1:0", "-data", filepath.Join(tmp, "data"))
	if err := visit(game, "serving ", func(url string) error { return takeGame(b, url, dir) }); err != nil {
		return err
	}
	demo := exec.Command(filepath.Join(tmp, "evtlog"), "demo")
	return visit(demo, "Open ", func(url string) error { return takeDemo(ctx, b, url, dir) })
}

// visit runs a server while take works. The server prints its URL behind prefix.
func visit(server *exec.Cmd, prefix string, take func(url string) error) (err error) {
	server.Env = append(os.Environ(), "EVTLOG_REDIS_URL=")
	says, err := server.StderrPipe()
	if err != nil {
		return err
	}
	server.Stdout = server.Stderr
	if err := server.Start(); err != nil {
		return err
	}
	defer func() {
		_ = server.Process.Signal(syscall.SIGINT)
		_, _ = io.Copy(io.Discard, says)
		err = errors.Join(err, server.Wait())
	}()
	lines := bufio.NewReader(says)
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return fmt.Errorf("%s ended early: %w", server, err)
		}
		if _, url, ok := strings.Cut(line, prefix); ok {
			go func() { _, _ = io.Copy(io.Discard, lines) }()
			return take(strings.TrimSpace(url))
		}
	}
}

// save writes the picture of a page.
func save(page *browser.Page, file string) error {
	png, err := page.Screenshot()
	if err != nil {
		return err
	}
	fmt.Println(file)
	return os.WriteFile(file, png, 0o644)
}

// takeDemo breaks a few things, waits until they are repaired, and takes the pictures of the console.
func takeDemo(ctx context.Context, b *browser.Browser, url, dir string) error {
	demo, err := b.Open(url, browser.View{Width: 1280, Height: 870})
	if err != nil {
		return err
	}
	for _, step := range []struct {
		key, done string
		rest      time.Duration
	}{
		{done: "true", rest: 35 * time.Second},
		{key: "1", done: `document.querySelectorAll("#faults .done").length === 1`, rest: 5 * time.Second},
		{key: "2", done: `document.querySelectorAll("#faults .done").length === 2`, rest: 5 * time.Second},
		{done: pauseAudit, rest: 10 * time.Second},
	} {
		if err := demo.Press(step.key); err != nil {
			return err
		}
		if _, err := demo.Until(step.done, time.Minute); err != nil {
			return err
		}
		select {
		case <-time.After(step.rest):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for file, dark := range pictures {
		file = filepath.Join(dir, file)
		if err := takeConsole(b, url, file, dark); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
	}
	return nil
}

func takeConsole(b *browser.Browser, url, file string, dark bool) error {
	page, err := b.Open(url+"console/#/s/cm/feed", browser.View{Width: 1280, Height: 900, Dark: dark})
	if err != nil {
		return err
	}
	defer page.Close()
	// The page draws as soon as it has heard from its server.
	if _, err := page.Until(`document.querySelector("canvas")?.getBoundingClientRect().height > 0`, time.Minute); err != nil {
		return err
	}
	if _, err := browser.Eval[bool](page, minute+"; new Promise(done => setTimeout(() => done(true), 2500))"); err != nil {
		return err
	}
	return save(page, file)
}
