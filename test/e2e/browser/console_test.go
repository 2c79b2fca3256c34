package browser

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Each view shows the cluster's state and updates live. The console keeps working when the leader
// is killed and when quorum is lost.
func TestConsole(t *testing.T) {
	c := newCluster(t, 3, "")
	c.fill()
	browser := newBrowser(t)
	leader, follower := c.leader()
	p := newPage(t, browser, c.urls[follower])

	t.Run("cluster", func(t *testing.T) {
		p := p.of(t)
		p.awaitText("#node", follower+" follows "+leader)
		p.awaitText("main", "10,000", "up to date", "Healthy", "Elections")
		p.screenshot("cluster")
	})

	t.Run("table", func(t *testing.T) { testTable(t, c, p.of(t)) })
	t.Run("servers", func(t *testing.T) { testServers(t, c, p.of(t)) })
	t.Run("events", func(t *testing.T) { testEvents(t, c, p.of(t)) })
	t.Run("leader killed", func(t *testing.T) { testLeaderKilled(t, c, p.of(t), browser) })
}

// This method returns a copy of the page that reports failures to a subtest.
func (p *page) of(t *testing.T) *page { return &page{t, p.ctx} }

func testTable(t *testing.T, c *cluster, p *page) {
	p.open("#/tables")
	p.awaitText("main", "shop.orders", "shop.customers")
	p.screenshot("tables")
	p.click(`a[href="#/table/shop.orders"]`)
	p.awaitText(".facts", "10,000", "16 buckets", "Total buckets", "dt, hour", "order_id")
	p.awaitText(".legend", "epoch 0: 4 buckets", "epoch 4: 16 buckets")
	p.awaitText("main", "Select a bar")

	p.typeText("#row", `{"order_id":42,"dt":"2026-11-01","hour":"07"}`)
	p.pressEnter("#row")
	p.awaitText(".result", "Bucket", "of 8", "2026-11-01$07", "led by server")
	p.awaitText(".columns section", "2026-11-01$07", "Leader", "server")
	p.screenshot("table-middle")
	p.run(chromedp.Focus(chromedp.CSS(".scroller canvas")), chromedp.KeyEvent(kb.ArrowRight))
	p.awaitText(".columns section", "2026-11-01$08")
	p.run(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, 640, 500))
	p.awaitText(".tip", "8 buckets, epoch 2", "led by server")
	if took := evaluate(p, chromedp.Evaluate[float64](scrolling, chromedp.EvalAwaitPromise)); took > 8 {
		t.Errorf("drawing takes %.1f ms while scrolling, want at most 8", took)
	}

	p.typeText("#row", `{"order_id":42,"dt":"2040-01-01","hour":"07"}`)
	p.pressEnter("#row")
	p.awaitText("main", "2040-01-01$07")

	p.typeText(`input[type=search]`, "2026-03-01")
	p.awaitText(".facts", "24 of 10,000")
	p.typeText("input[type=search]", "")
	p.awaitText(".facts", "\n10,000")

	c.do("POST", "/v1/tables/shop.orders:rescale", object{"buckets": 24}, nil)
	c.create(partitions, partitions+8)
	p.awaitText(".facts", "10,008", "24 buckets")
	p.awaitText(".legend", "epoch 5: 24 buckets")
	p.typeText("#row", `{"order_id":42,"dt":"2026-12-22","hour":"20"}`)
	p.pressEnter("#row")
	p.awaitText(".result", "of 24")
	p.screenshot("table")
	p.phone("table-phone")
}

// scrolling is a script that scrolls through all partitions and returns the median draw time in
// milliseconds.
const scrolling = `new Promise((done) => {
  const scroller = document.querySelector('.scroller');
  const took = [];
  const real = requestAnimationFrame;
  window.requestAnimationFrame = (draw) => real((now) => {
    const began = performance.now();
    draw(now);
    took.push(performance.now() - began);
    if (took.length < 60) scroller.scrollLeft = (scroller.scrollWidth * took.length) / 61;
    else {
      window.requestAnimationFrame = real;
      done(took.sort((a, b) => a - b)[30]);
    }
  });
  scroller.scrollLeft = 0;
})`

// phone saves a dark-mode screenshot at phone width and checks that the page does not overflow.
func (p *page) phone(name string) {
	p.t.Helper()
	p.resize(400, 860)
	p.setColorScheme("dark")
	testkit.Poller{
		Timeout: 10 * time.Second,
	}.AwaitNoError(
		p.t,
		"the page to fit",
		func() error { // charts are redrawn in the frame after a resize
			if width := evaluate(p, chromedp.Evaluate[int]("document.documentElement.scrollWidth")); width > 400 {
				return fmt.Errorf("the page is %d pixels wide on a 400-pixel screen", width)
			}
			return nil
		},
	)
	p.screenshot(name)
	p.setColorScheme("light")
	p.resize(1280, 860)
}

func testServers(t *testing.T, c *cluster, p *page) {
	p.open("#/servers")
	p.awaitText("main", "6 of 6", "Rack r1", "10.0.2.15:9123", "No rebalance has run yet")
	c.do("PUT", "/v1/servers/7", object{
		"directory_id": "disk-7", "listeners": []string{"10.0.0.16:9123"}, "rack": "r1", "ttl_ms": 600_000,
	}, nil)
	var plan struct{ Moves []any }
	c.do("GET", "/v1/rebalance/plan?max_moves=400", nil, &plan)
	c.do("POST", "/v1/rebalance", object{"id": "grow", "moves": plan.Moves}, nil)
	p.awaitText("main", "7 of 7", "copying data", "servers")
	p.screenshot("servers")
	p.phone("servers-phone")
}

func testEvents(t *testing.T, c *cluster, p *page) {
	p.open("#/events")
	p.awaitText("main", "StartRebalance")
	put := func(key string) (revision string) {
		var done struct{ Header struct{ Revision string } }
		c.do("PUT", "/v1/kv/"+key, object{"value": "eA=="}, &done)
		return done.Header.Revision
	}

	first := put("seen-live")
	p.awaitText(".events", "key seen-live created")

	p.click(".events summary")
	p.awaitText(".events pre", `"key": "seen-live"`)
	put("another")
	p.awaitText(".events", "key another created")
	p.awaitText(".events details[open]", `"key": "seen-live"`) // an opened element stays open

	markup := "%3Cimg%20src=x%20onerror=document.title=1%3E" // a name that would run a script if it were treated as markup
	put(markup)
	p.awaitText(".events", "key <img src=x onerror=document.title=1> created")

	p.click(".toolbar button")
	put("while-paused")
	p.awaitText("main", "1 newer change")
	if strings.Contains(p.text("main"), "while-paused") {
		t.Error("a change is shown although the list is paused")
	}

	p.click(".toolbar button")
	p.awaitText(".events", "while-paused")
	p.typeText("input[type=search]", "seen-live")
	p.awaitText(".events", "seen-live")
	if strings.Contains(p.text(".events"), "while-paused") {
		t.Error("a change is shown although it does not match the filter")
	}

	p.typeText("input[type=search]", "")
	p.screenshot("events")
	p.phone("events-phone")

	p.typeText("input[inputmode=numeric]", first)
	p.pressEnter("input[inputmode=numeric]")
	p.awaitText(".events tbody tr:last-child", "seen-live")
	p.typeText("input[inputmode=numeric]", "yesterday")
	p.pressEnter("input[inputmode=numeric]")
	p.awaitText("main", "Revision yesterday is not a number")

	// The list includes old events if the revisions after them have none to show, as with lease renewals.
	c.do("POST", "/v1/databases", object{"name": "quiet"}, nil)
	for range 250 {
		put("busy")
	}

	evaluate(p, chromedp.Evaluate[bool](`const kind = document.querySelector('select[aria-label=Kind]');
		kind.value = 'DATABASE'; kind.dispatchEvent(new Event('change'))`))
	p.awaitText(".events", "database quiet created")
}

func testLeaderKilled(t *testing.T, c *cluster, p *page, browser context.Context) {
	leader, follower := c.leader()
	orphan := newPage(t, browser, c.urls[leader]+"/#/table/shop.orders")
	orphan.awaitText(".facts", "10,008")
	p.run(chromedp.Navigate(c.urls[follower] + "/#/cluster"))
	p.awaitText("main", "up to date")
	p.open("#/cluster")

	c.nodes[leader].Kill()
	next, _ := c.leader()
	p.awaitText("#node", next)
	p.awaitText("main", "unreachable")
	orphan.awaitText("#notice", "This node is not responding", "Other nodes", follower)
	orphan.awaitText(".facts", "10,008")
	orphan.screenshot("killed")
	c.do("PUT", "/v1/kv/after", object{"value": "eA=="}, nil)
	p.screenshot("leader-killed")

	for id, node := range c.nodes {
		if id != follower {
			node.Kill()
		}
	}

	p.awaitText("#notice", "This node has no leader", "Writes are blocked")
	p.open("#/table/shop.orders")
	p.awaitText(".facts", "10,008")
	p.typeText("#row", `{"order_id":42,"dt":"2026-11-01","hour":"07"}`)
	p.pressEnter("#row")
	p.awaitText(".result", "of 8")
	p.screenshot("no-majority")
}

// With TLS, anyone can load the page, and a caller with a token sees only what the token permits.
func TestConsole_Token(t *testing.T) {
	dir := t.TempDir()
	stave(t, "cert", "ca", "--dir", dir)
	stave(t, "cert", "node", "n1", "127.0.0.1", "--dir", dir)
	c := newCluster(t, 1, filepath.Join(dir, "n1"))
	as := func(args ...string) string {
		return stave(t, append(args, "--certs-dir", filepath.Join(dir, "n1"), "--endpoints", c.api["n1"])...)
	}

	for _, name := range []string{"shop", "wages"} {
		as("database", "create", name)
		as("table", "create", name+".rows", "--column", "a INT", "--primary-key", "a", "--buckets", "4")
	}

	as("access", "grant", "boss", "operator")
	as("access", "grant", "ann", "reader", "shop")
	token := as("access", "token", "ann")

	p := newPage(t, newBrowser(t, chromedp.IgnoreCertErrors), c.urls["n1"]+"/#/tables")
	p.awaitText("#notice", "not authenticated")
	p.typeText("#secret", token)
	p.screenshot("token")
	p.pressEnter("#secret")
	p.awaitText("#node", "n1 is the leader")
	p.awaitText("main", "shop.rows")
	if strings.Contains(p.text("main"), "wages") {
		t.Error("a table is shown although the token has no permission to read it")
	}

	p.open("#/table/wages.rows")
	p.awaitText("main", "reader wages")
	p.open("#/znodes")
	p.awaitText("main", "ann needs the permission 'operator'")
	p.open("#/events")

	// the actor is n1, whose certificate was used
	p.awaitText(".events tbody tr:last-child", "n1", "CreateDatabase", "shop")
	if strings.Contains(p.text("main"), "wages") {
		t.Error("a change is shown although the token has no permission to read it")
	}
	p.screenshot("events-token")
}
