package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	searchInput   = "#site-search input"
	searchResults = "#site-search ol"
)

func TestSiteSearch_FindsThePageForAQuestion(t *testing.T) {
	site := serveSite(t)
	p := newPage(t, newBrowser(t), site+"docs/guides/keys/")
	p.click("#site-search-button")

	for _, tc := range []struct{ question, page string }{
		{"how can I back up my data every night", "guides/backup"},
		{"How do I give a team read only access to one database?", "guides/permissions"},
		{"how do I take a distributed lock", "guides/locks"},
		{"How do I upgrade to a new version without an outage?", "runbooks/upgrade"},
		{"the disk is full and writes are failing", "runbooks/full-disk"},
		{"my certificates are expiring", "runbooks/certificates"},
		{"install on kubernets", "guides/kubernetes"}, // misspelled
		{"decommis", "runbooks/decommission-server"},  // incomplete
	} {
		pages := p.search(tc.question)
		if !slices.Contains(pages[:min(3, len(pages))], site+"docs/"+tc.page+"/") {
			t.Errorf("%q found %q, want %s among the first three", tc.question, pages, tc.page)
		}
		if unique := slices.Compact(slices.Sorted(slices.Values(pages))); len(unique) != len(pages) {
			t.Errorf("%q found a page twice: %q", tc.question, pages)
		}
	}

	p.search("the disk is full and writes are failing")
	p.screenshot("site-search")

	p.typeText(searchInput, "xylophone")
	p.awaitText("#site-search", "No page matches")
}

func TestSiteSearch_WorksWithTheKeyboard(t *testing.T) {
	site := serveSite(t)
	p := newPage(t, newBrowser(t), site)

	// The theme turns the page on "n" and "p", unless the dialog keeps the keys.
	p.run(chromedp.KeyEvent("/"), chromedp.KeyEvent("replace a machine"))
	p.awaitText(searchResults, "Replace a machine")
	second := p.resultLinks()[1]
	p.run(chromedp.KeyEvent(kb.ArrowDown + "n" + kb.ArrowDown + kb.ArrowDown + kb.ArrowUp + kb.Enter))
	p.awaitURL(second)

	p.run(chromedp.KeyEvent("/"), chromedp.KeyEvent(kb.Escape))
	if p.isTrue("document.querySelector('#site-search').open") {
		t.Error("Escape did not close the dialog")
	}

	p.run(chromedp.KeyEvent("/"), chromedp.KeyEvent("upgrade a cluster"+kb.Enter))
	p.awaitURL(site + "docs/runbooks/upgrade/")
}

func TestSiteSearch_OpensOnAPhone(t *testing.T) {
	p := newPage(t, newBrowser(t), serveSite(t))
	p.resize(390, 800)
	p.click(".md-header label[for=__search]")
	p.typeText(searchInput, "upgrade")
	p.awaitText(searchResults, "Upgrade a cluster")
	p.screenshot("site-search-phone")
}

// serveSite serves the output of "make site" below a path, and returns its URL. The browser rejects
// requests to other hosts, which fails the test.
func serveSite(t *testing.T) string {
	const dir = "../../../bin/site/html"
	if _, err := os.Stat(dir); err != nil {
		t.Fatal("run 'make site' first: ", err)
	}

	files := http.StripPrefix("/stave/", http.FileServer(http.Dir(dir)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", "default-src 'self' 'unsafe-inline' data:")
		files.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL + "/stave/"
}

// search types a question, and returns the URL of each result's page.
func (p *page) search(question string) (pages []string) {
	p.t.Helper()
	p.typeText(searchInput, question)
	// Once the index has loaded, each key updates the results before the next event.
	testkit.AwaitNoError(p.t, "results", func() error {
		if p.text(searchResults) == "" {
			return fmt.Errorf("%q found nothing", question)
		}
		return nil
	})

	for _, link := range p.resultLinks() {
		url, _, _ := strings.Cut(link, "#")
		pages = append(pages, url)
	}
	return pages
}

func (p *page) resultLinks() []string {
	p.t.Helper()
	return evaluate(p, chromedp.Evaluate[[]string]("[...document.querySelectorAll('#site-search a')].map(a => a.href)"))
}

func (p *page) isTrue(expression string) bool {
	p.t.Helper()
	return evaluate(p, chromedp.Evaluate[bool](expression))
}

// awaitURL waits until a page whose URL has the prefix has loaded.
func (p *page) awaitURL(prefix string) {
	p.t.Helper()
	testkit.AwaitNoError(p.t, prefix, func() error {
		// The evaluation fails while the browser navigates.
		url, err := chromedp.Run(p.ctx, chromedp.Evaluate[string]("document.readyState == 'complete' ? location.href : ''"))
		if err != nil {
			return err
		}
		if !strings.HasPrefix(url, prefix) {
			return fmt.Errorf("the URL is %q", url)
		}
		return nil
	})
}
