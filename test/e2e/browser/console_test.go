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
)

// Each view shows the state of the cluster and follows its changes. It keeps working when the
// leader is killed and when a majority is gone.
func TestConsole(t *testing.T) {
	c := newCluster(t, 3, "")
	c.fill()
	browser := newBrowser(t)
	leader, follower := c.leader()
	p := newPage(t, browser, c.urls[follower])

	t.Run("cluster", func(t *testing.T) {
		p := p.of(t)
		p.sees("#node", follower+" follows "+leader)
		p.sees("main", "10,000", "up to date", "All nodes are well", "Elections")
		p.keeps("cluster")
	})
	t.Run("table", func(t *testing.T) { testTable(t, c, p.of(t)) })
	t.Run("servers", func(t *testing.T) { testServers(t, c, p.of(t)) })
	t.Run("events", func(t *testing.T) { testEvents(t, c, p.of(t)) })
	t.Run("leader killed", func(t *testing.T) { testLeaderKilled(t, c, p.of(t), browser) })
}

// of returns the page for a subtest.
func (p *page) of(t *testing.T) *page { return &page{t, p.ctx} }

func testTable(t *testing.T, c *cluster, p *page) {
	p.open("#/tables")
	p.sees("main", "shop.orders", "shop.customers")
	p.keeps("tables")
	p.clicks(`a[href="#/table/shop.orders"]`)
	p.sees(".facts", "10,000", "16 buckets", "dt, hour", "order_id")
	p.sees(".legend", "epoch 0: 4 buckets", "epoch 4: 16 buckets")
	p.sees("main", "Choose a bar")

	p.types("#row", `{"order_id":42,"dt":"2026-11-01","hour":"07"}`)
	p.enters("#row")
	p.sees(".result", "Bucket", "of 8", "2026-11-01$07", "led by server")
	p.sees(".columns section", "2026-11-01$07", "Leader", "server")
	p.keeps("table-middle")
	p.run(chromedp.Focus(chromedp.CSS(".scroller canvas")), chromedp.KeyEvent(kb.ArrowRight))
	p.sees(".columns section", "2026-11-01$08")
	p.run(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, 640, 500))
	p.sees(".tip", "8 buckets, epoch 2", "led by server")
	if took := ask(p, chromedp.Evaluate[float64](scrolling, chromedp.EvalAwaitPromise)); took > 8 {
		t.Errorf("drawing takes %.1f ms while the bars are scrolled, want 8 at most", took)
	}
	p.types("#row", `{"order_id":42,"dt":"2040-01-01","hour":"07"}`)
	p.enters("#row")
	p.sees("main", "2040-01-01$07")

	p.types(`input[type=search]`, "2026-03-01")
	p.sees(".facts", "24 of 10,000")
	p.types("input[type=search]", "")
	p.sees(".facts", "\n10,000")

	c.do("POST", "/v1/tables/shop.orders:rescale", object{"buckets": 24}, nil)
	c.create(partitions, partitions+8)
	p.sees(".facts", "10,008", "24 buckets")
	p.sees(".legend", "epoch 5: 24 buckets")
	p.types("#row", `{"order_id":42,"dt":"2026-12-22","hour":"20"}`)
	p.enters("#row")
	p.sees(".result", "of 24")
	p.keeps("table")
	p.phone("table-phone")
}

// scrolling scrolls through all partitions, and returns the median time of a drawing in ms.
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

// phone saves a dark screenshot of the page at the width of a phone. No element may be wider than
// that.
func (p *page) phone(name string) {
	p.t.Helper()
	p.resize(400, 860)
	p.colours("dark")
	await(p.t, 10*time.Second, "a page that fits", func() error { // drawings follow a resize in the next frame
		if width := ask(p, chromedp.Evaluate[int]("document.documentElement.scrollWidth")); width > 400 {
			return fmt.Errorf("the page is %d pixels wide on a screen of 400", width)
		}
		return nil
	})
	p.keeps(name)
	p.colours("light")
	p.resize(1280, 860)
}

func testServers(t *testing.T, c *cluster, p *page) {
	p.open("#/servers")
	p.sees("main", "6 of 6", "Rack r1", "10.0.2.15:9123", "Nothing has been moved yet")
	c.do("PUT", "/v1/servers/7", object{"directory_id": "disk-7", "listeners": []string{"10.0.0.16:9123"}, "rack": "r1", "ttl_ms": 600_000}, nil)
	var plan struct{ Moves []any }
	c.do("GET", "/v1/rebalance/plan?max_moves=400", nil, &plan)
	c.do("POST", "/v1/rebalance", object{"id": "grow", "moves": plan.Moves}, nil)
	p.sees("main", "7 of 7", "copy data", "servers")
	p.keeps("servers")
	p.phone("servers-phone")
}

func testEvents(t *testing.T, c *cluster, p *page) {
	p.open("#/events")
	p.sees("main", "StartRebalance")
	put := func(key string) (revision string) {
		var done struct{ Header struct{ Revision string } }
		c.do("PUT", "/v1/kv/"+key, object{"value": "eA=="}, &done)
		return done.Header.Revision
	}
	first := put("seen-live")
	p.sees(".events", "key seen-live created")

	p.clicks(".events summary")
	p.sees(".events pre", `"key": "seen-live"`)
	put("another")
	p.sees(".events", "key another created")
	p.sees(".events details[open]", `"key": "seen-live"`) // an opened element stays open

	markup := "%3Cimg%20src=x%20onerror=document.title=1%3E" // a name that would run a script if it were treated as markup
	put(markup)
	p.sees(".events", "key <img src=x onerror=document.title=1> created")

	p.clicks(".toolbar button")
	put("while-paused")
	p.sees("main", "1 newer change")
	if strings.Contains(p.text("main"), "while-paused") {
		t.Error("a change is shown although the list is paused")
	}
	p.clicks(".toolbar button")
	p.sees(".events", "while-paused")
	p.types("input[type=search]", "seen-live")
	p.sees(".events", "seen-live")
	if strings.Contains(p.text(".events"), "while-paused") {
		t.Error("the filter keeps a change that it does not fit")
	}
	p.types("input[type=search]", "")
	p.keeps("events")
	p.phone("events-phone")

	p.types("input[inputmode=numeric]", first)
	p.enters("input[inputmode=numeric]")
	p.sees(".events tbody tr:last-child", "seen-live")
	p.types("input[inputmode=numeric]", "yesterday")
	p.enters("input[inputmode=numeric]")
	p.sees("main", "Revision yesterday is not a number")
}

func testLeaderKilled(t *testing.T, c *cluster, p *page, browser context.Context) {
	leader, follower := c.leader()
	orphan := newPage(t, browser, c.urls[leader]+"/#/table/shop.orders")
	orphan.sees(".facts", "10,008")
	p.run(chromedp.Navigate(c.urls[follower] + "/#/cluster"))
	p.sees("main", "up to date")
	p.open("#/cluster")

	kill(c.nodes[leader])
	next, _ := c.leader()
	p.sees("#node", next)
	p.sees("main", "does not answer")
	orphan.sees("#notice", "This node does not answer", "Other nodes", follower)
	orphan.sees(".facts", "10,008")
	orphan.keeps("killed")
	c.do("PUT", "/v1/kv/after", object{"value": "eA=="}, nil)
	p.keeps("leader-killed")

	for id, cmd := range c.nodes {
		if id != follower {
			kill(cmd)
		}
	}
	p.sees("#notice", "This node has no leader", "Writes wait")
	p.open("#/table/shop.orders")
	p.sees(".facts", "10,008")
	p.types("#row", `{"order_id":42,"dt":"2026-11-01","hour":"07"}`)
	p.enters("#row")
	p.sees(".result", "of 8")
	p.keeps("no-majority")
}

// With certificates, everybody may load the page, and a caller with a token sees what the token
// allows.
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
	p.sees("#notice", "who you are")
	p.types("#secret", token)
	p.keeps("token")
	p.enters("#secret")
	p.sees("#node", "n1 leads")
	p.sees("main", "shop.rows")
	if strings.Contains(p.text("main"), "wages") {
		t.Error("a table is shown that the token does not allow to read")
	}
	p.open("#/table/wages.rows")
	p.sees("main", "reader wages")
	p.open("#/events")
	p.sees(".events tbody tr:last-child", "n1", "CreateDatabase", "shop") // n1 is the actor: its certificate was used
	if strings.Contains(p.text("main"), "wages") {
		t.Error("a change is shown that the token does not allow to read")
	}
	p.keeps("events-token")
}
