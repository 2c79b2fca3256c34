package browser

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// page is a browser tab.
type page struct {
	t   *testing.T
	ctx context.Context
}

// newBrowser starts Chromium with a new profile.
func newBrowser(t *testing.T, flags ...chromedp.ExecAllocatorOption) context.Context {
	t.Helper()
	program, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatal("chromium is not installed: ", err)
	}

	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(program),
		chromedp.UserDataDir(t.TempDir()),
		chromedp.DisableGPU, chromedp.NoFirstRun, chromedp.Flag("disable-quic", true),
		chromedp.Flag("disable-background-networking", true),
		chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-sync", true),
		chromedp.WSURLReadTimeout(time.Minute))
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}

	ctx, cancel := chromedp.NewExecAllocator(context.Background(), append(options, flags...)...)
	t.Cleanup(cancel)

	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)

	if err := chromedp.Do(ctx); err != nil {
		t.Fatal(err)
	}
	return ctx
}

// newPage opens a URL. The test fails if a script on the page throws an error or the page violates
// its Content-Security-Policy.
func newPage(t *testing.T, browser context.Context, url string) *page {
	t.Helper()
	ctx, cancel := chromedp.NewContext(browser)
	p := &page{t, ctx}
	var mu sync.Mutex
	var faults []string
	if err := chromedp.Listen(ctx, func(event any) {
		mu.Lock()
		defer mu.Unlock()
		switch e := event.(type) {
		case *runtime.EventExceptionThrown:
			faults = append(faults, fmt.Sprintf("%s %+v", e.ExceptionDetails.Text, e.ExceptionDetails.Exception))
		case *log.EventEntryAdded:
			// requests to a killed node are expected to fail
			if e.Entry.Level == log.EntryLevelError && e.Entry.Source != log.EntrySourceNetwork {
				faults = append(faults, e.Entry.Text)
			}
		}
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		mu.Lock()
		defer mu.Unlock()
		for _, f := range slices.Compact(faults) {
			t.Errorf("page %s: %s", url, f)
		}
	})

	p.resize(1280, 860)
	p.run(chromedp.Navigate(url))
	return p
}

func (p *page) run(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	evaluate(p, chromedp.Steps(steps...))
}

// evaluate runs an action and returns its result.
func evaluate[T any](p *page, a chromedp.Action[T]) T {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, 30*time.Second)
	defer cancel()
	out, err := chromedp.Run(ctx, a)
	if err != nil {
		p.t.Fatal(err)
	}
	return out
}

// open navigates to another view.
func (p *page) open(hash string) {
	p.t.Helper()
	evaluate(p, chromedp.Evaluate[string](fmt.Sprintf("location.hash = %q", hash)))
}

func (p *page) resize(width, height int64) {
	p.t.Helper()
	p.run(chromedp.EmulateViewport(width, height))
}

// setColorScheme emulates the system color scheme, dark or light.
func (p *page) setColorScheme(scheme string) {
	p.t.Helper()
	features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}
	if _, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: features,
	}); err != nil {
		p.t.Fatal(err)
	}
}

// text returns the visible text of an element, or "" if the element does not exist.
func (p *page) text(selector string) string {
	p.t.Helper()
	return evaluate(p, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q)?.innerText ?? ''", selector)))
}

// awaitText waits until an element contains all of the given strings.
func (p *page) awaitText(selector string, want ...string) {
	p.t.Helper()
	testkit.Poller{Timeout: 30 * time.Second}.AwaitNoError(p.t, fmt.Sprintf("%s with %q", selector, want), func() error {
		got := p.text(selector)
		for _, w := range want {
			if !strings.Contains(got, w) {
				return errors.New("got: " + got)
			}
		}
		return nil
	})
}

// typeText replaces the content of a field by typing text.
func (p *page) typeText(selector, text string) {
	p.t.Helper()
	evaluate(p, chromedp.Evaluate[bool](fmt.Sprintf("document.querySelector(%q).select(), true", selector)))
	if text == "" {
		text = kb.Backspace
	}
	p.run(chromedp.SendKeys(chromedp.CSS(selector), text))
}

func (p *page) pressEnter(selector string) {
	p.t.Helper()
	p.run(chromedp.SendKeys(chromedp.CSS(selector), kb.Enter))
}

func (p *page) click(selector string) {
	p.t.Helper()
	p.run(chromedp.Click(chromedp.CSS(selector)))
}

// screenshot saves a screenshot of the page under bin, for manual review.
func (p *page) screenshot(name string) {
	p.t.Helper()
	data := evaluate(p, chromedp.CaptureScreenshot())
	dir := "../../../bin/console"
	if err := os.MkdirAll(dir, 0o755); err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, name+".png"), data, 0o644); err != nil {
		p.t.Fatal(err)
	}
}
