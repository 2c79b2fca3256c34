package browser

import (
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// interceptCalls is a script that counts the page's requests, and makes them fail while window.isCut is set. It changes
// the bodies of responses with window.rewrite, if that is set.
const interceptCalls = `(() => {
  const real = fetch;
  window.calls = [];
  window.fetch = async (url, options) => {
    window.calls.push(url.pathname);
    if (window.isCut) throw new TypeError('Failed to fetch');
    const response = await real(url, options);
    return window.rewrite && url.pathname.endsWith('/partitions') ? Response.json(window.rewrite(await response.json())) : response;
  };
  return true;
})()`

// countGreen is a script that counts the elements which are painted in the color of health.
const countGreen = `(() => {
  const probe = document.body.appendChild(document.createElement('i'));
  probe.style.color = 'var(--good)';
  const green = getComputedStyle(probe).color;
  probe.remove();
  const isGreen = (style) => style.color === green || style.backgroundColor === green;
  return [...document.body.querySelectorAll('*')].filter((e) => isGreen(getComputedStyle(e)) || isGreen(getComputedStyle(e, '::before'))).length;
})()`

func (p *page) execute(script string) {
	p.t.Helper()
	evaluate(p, chromedp.Evaluate[bool](script+"; true"))
}

func (p *page) awaitNoText(selector, unwanted string) {
	p.t.Helper()
	testkit.AwaitState(p.t, fmt.Sprintf("%s without %q", selector, unwanted), func() (bool, string) {
		text := p.text(selector)
		return !strings.Contains(text, unwanted), text
	})
}

func (p *page) value(selector string) string {
	p.t.Helper()
	return evaluate(p, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q).value", selector)))
}

// newShop returns a page of a node that has a tablet server, the table shop.t and a lock named 12345.
func newShop(t *testing.T, hash string) (*cluster, *page) {
	c := newCluster(t, 1, "")
	c.register(1, 10*time.Minute)
	c.smallTable("shop.t", "1")

	var client struct {
		ID string `json:"client_id"`
	}
	c.do("POST", "/v1/clients", object{"name": "job", "ttl_ms": 600_000}, &client)
	c.do("PUT", "/v1/kv/lock/12345/job", object{"value": []byte{0, 1, 0xfe}, "session": client.ID}, nil)

	p := newPage(t, newBrowser(t), c.urls["n1"]+"/"+hash)
	p.awaitText("#node.good", "n1")
	p.execute(interceptCalls)
	return c, p
}

func TestConsole_CutConnection(t *testing.T) {
	_, p := newShop(t, "")
	claimsPresent := regexp.MustCompile(`\bnow\b|renewed|(?m)^Healthy|\t(healthy|live|held|up to date)`)
	for _, view := range []struct{ hash, want string }{
		{"#/cluster", "now"},
		{"#/tables", "shop.t"},
		{"#/table/shop.t?partition=a", "healthy"},
		{"#/servers", "renewed"},
		{"#/keys", "lock/12345/job"},
		{"#/keys/lock%2F12345%2Fjob", "hexadecimal"},
		{"#/sessions?filter=12345", "held"},
		{"#/znodes", "There are no znodes"},
		{"#/events", "shop.t"},
	} {
		p.open(view.hash)
		p.awaitText("main", view.want)
		p.execute("window.isCut = true")
		p.awaitText("body.stale #notice", "This node is not responding")
		if n := evaluate(p, chromedp.Evaluate[int](countGreen)); n > 0 {
			t.Errorf("%s has %d green elements without a connection", view.hash, n)
		}
		if found := claimsPresent.FindString(p.text("main")); found != "" {
			t.Errorf("%s says %q without a connection", view.hash, found)
		}
		p.screenshot("cut-" + url.PathEscape(view.hash[2:]))

		// A view that is opened meanwhile does not look empty, and loads by itself.
		p.execute("dispatchEvent(new Event('hashchange'))")
		if view.hash != "#/cluster" {
			p.awaitText("main", "could not be loaded")
		}
		p.execute("window.isCut = false")
		p.awaitText("body:not(.stale) main", view.want)
	}
}

func TestConsole_HiddenTabSendsNothing(t *testing.T) {
	_, p := newShop(t, "#/table/shop.t?partition=a")
	p.awaitText("main", "healthy")
	const setHidden = `Object.defineProperty(document, 'hidden', { value: %t, configurable: true });
		document.dispatchEvent(new Event('visibilitychange'))`

	p.execute(fmt.Sprintf(setHidden, true))
	p.awaitText("body.stale", "shop.t")
	p.execute("window.calls = []")
	const waitForTimers = "new Promise((done) => setTimeout(() => done(window.calls.join()), 6000))"
	if calls := evaluate(p, chromedp.Evaluate[string](waitForTimers, chromedp.EvalAwaitPromise)); calls != "" {
		t.Errorf("the hidden tab has requested %s", calls)
	}

	p.execute(fmt.Sprintf(setHidden, false))
	p.awaitText("body:not(.stale) main", "healthy")
}

func TestConsole_AddressHasTheState(t *testing.T) {
	c, p := newShop(t, "#/tables")
	p.typeText("input[type=search]", "shop.")
	p.awaitText("main", "shop.t")
	p.click(`a[href="#/table/shop.t"]`)
	p.awaitText(".facts", "Partitions\n3")

	p.typeText(`input[placeholder="Go to a partition"]`, "b")
	p.pressEnter(`input[placeholder="Go to a partition"]`)
	p.awaitText(".columns section", "Partition b")
	p.typeText("input[type=search]", "dt=b")
	p.awaitText(".facts", "1 of 3")
	p.run(chromedp.Reload())
	p.awaitText("main", "1 of 3", "Partition b", "healthy")

	// The selection and the route follow the partition.
	p.typeText("#row", `{"id":1,"dt":"b"}`)
	p.pressEnter("#row")
	p.awaitText(".result", "of 4")
	endpoints := "--endpoints=" + c.api["n1"]
	stave(t, "partition", "drop", "shop.t", "dt=b", endpoints)
	p.awaitText(".columns", "Partition b does not exist")
	p.awaitNoText(".columns", "of 4")
	p.awaitNoText(".columns", "healthy")
	stave(t, "table", "rescale", "shop.t", "--buckets", "7", endpoints)
	stave(t, "partition", "create", "shop.t", "dt=b", endpoints)
	p.awaitText(".columns", "7 buckets", "of 7")

	p.execute("history.back()")
	p.awaitText("main", "Layout epoch\tModified")
	if filter := p.value("input[type=search]"); filter != "shop." {
		t.Errorf("the filter is %q after going back, want shop.", filter)
	}
}

// The progress of a reshard is no event. The tablet server here copies nothing, so the responses are edited.
func TestConsole_ReshardProgress(t *testing.T) {
	_, p := newShop(t, "#/tables")
	p.execute(`window.copied = 0; window.rewrite = (page) => {
		const copies = [{ part: 'COPY_PART_LOG', copied: window.copied, end: 100 }];
		page.partitions[0].reshard = { bucket_count: 8, successor: {}, seal: '0', copies };
		return page;
	}`)
	p.open("#/table/shop.t")
	p.awaitText(".facts", "to 8 buckets, 0% copied")
	p.execute("window.copied = 90")
	p.awaitText(".facts", "to 8 buckets, 90% copied")
}

func TestConsole_UndropCommandsWork(t *testing.T) {
	c, p := newShop(t, "#/tables")
	endpoints := "--endpoints=" + c.api["n1"]
	runShown := func(row string, want ...string) {
		t.Helper()
		selector := ".dropped tbody tr" + row
		p.awaitText(selector, want...)
		stave(t, append(strings.Fields(p.text(selector + " code"))[1:], endpoints)...)
	}

	p.awaitText("main", "shop.t")
	for range 2 {
		c.do("DELETE", "/v1/tables/shop.t", nil, nil)
		c.smallTable("shop.t", "1")
	}
	runShown(":nth-child(2)", "--replace")

	c.smallTable("shop.other", "1")
	var days []object
	for day := range 60 {
		days = append(days, object{"dt": fmt.Sprint(day)})
	}
	c.do("POST", "/v1/tables/shop.other/partitions", object{"partitions": days}, nil)
	c.do("POST", "/v1/tables/shop.other/partitions:drop", object{"partitions": days}, nil)
	p.awaitText(".dropped", "10 earlier drops")
	p.awaitText(".dropped tbody tr:first-child", "shop.t")

	stave(t, "database", "drop", "shop", "--cascade", endpoints)
	p.awaitText("main", "There are no tables")
	p.screenshot("dropped-database")
	runShown(":last-child", "shop.other dt=", "First:", " shop")
	p.awaitText("main", "Layout epoch")
	p.awaitNoText(".dropped", "First:")
	runShown(":last-child", "shop.other dt=")
}

func TestConsole_Details(t *testing.T) {
	c, p := newShop(t, "#/events?filter=partition+c+of")
	p.awaitText(".events", "partition a of shop.t created") // c is the third of that batch
	p.open("#/events?kind=REBALANCE&from=1")
	p.awaitText(".events", "No changes since revision 0")

	const halfSpace = "\u0645\u06cc\u200c\u0631\u0648\u0645"
	c.do("PUT", "/v1/kv/"+url.PathEscape(halfSpace), object{"value": []byte(strings.Repeat("x", 1005))}, nil)
	p.open("#/keys/" + url.PathEscape(halfSpace))
	p.awaitText("main", halfSpace, "1,005 B")

	path := "shop." + strings.Repeat("long", 48)
	var columns []object
	var keys []string
	for i, kind := range []string{"BOOLEAN", "DECIMAL(5,2)", "TIME", "TIMESTAMP", "TIMESTAMP_LTZ", "BYTES", "DATE"} {
		keys = append(keys, fmt.Sprint("c", i))
		columns = append(columns, object{"name": keys[i], "type": kind})
	}
	c.do("POST", "/v1/tables", object{"table": path, "columns": columns, "bucket_keys": keys, "buckets": 1025}, nil)
	p.open("#/table/" + path)
	p.awaitText(".facts", "1,025")
	p.pressEnter("#row")
	p.awaitText(".columns", "of 1025", "Showing the first 1,024 of 1,025 buckets")

	p.open("#/tables")
	p.awaitText("main", "longlong")
	if width := evaluate(p, chromedp.Evaluate[int]("document.documentElement.scrollWidth")); width > 1280 {
		t.Errorf("a long name makes the page %d pixels wide", width)
	}
	p.screenshot("long-name")
}
