package browser

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// importedZnode returns a znode with the open ACL, after applying the given fields.
func importedZnode(path string, fields object) object {
	now := time.Now().UnixMilli()
	znode := object{
		"path": path, "acl": []object{{"scheme": "world", "id": "anyone", "permissions": 31}},
		"czxid": 0x300000001, "mzxid": 0x30000002a, "pzxid": 0x300000001, "create_time_ms": now, "update_time_ms": now,
	}
	for name, value := range fields {
		znode[name] = value
	}
	return znode
}

// importZnodes executes all steps of an import.
func (c *cluster) importZnodes(znodes []object) {
	c.t.Helper()
	const mirror = "/v1/znodes:mirror"
	c.do("POST", mirror, object{"step": "IMPORT_STEP_CLAIM", "token": 1}, nil)
	c.do("POST", mirror, object{"step": "IMPORT_STEP_WRITE", "token": 1, "znodes": znodes}, nil)

	var written struct{ Digest string }
	c.do("GET", "/v1/znodes/import", nil, &written)
	c.do("POST", mirror, object{"step": "IMPORT_STEP_STOP", "token": 2, "digest": written.Digest}, nil)
	c.do("POST", mirror, object{"step": "IMPORT_STEP_FINISH", "token": 3}, nil)
}

func TestConsole_Znodes(t *testing.T) {
	c := newCluster(t, 1, "")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/znodes")
	p.awaitText("main", "There are no znodes yet")

	const markup = "<img src=x onerror=document.title=1> 100%?#" // must be shown as text, and escaped in links
	var znodes []object
	add := func(path string, fields object) { znodes = append(znodes, importedZnode(path, fields)) }
	add("/fluss", object{"sequence": 4})
	data := []byte(`{"version":1,"owner":"shop"}`)
	add("/fluss/tables", object{"version": 7, "sequence": 205, "data": data, "acl": []object{
		{
			"scheme":      "digest",
			"id":          "fluss:c2VjcmV0",
			"permissions": 31,
		},
		{"scheme": "world", "id": "anyone", "permissions": 1},
	}})

	for i := range 205 {
		add(fmt.Sprintf("/fluss/tables/t%03d", i), object{"null_data": true})
	}

	add("/fluss/"+markup, object{"data": []byte(markup)})
	add("/fluss/binary", object{"data": []byte{0, 1, 0xfe}})
	add("/fluss/large", object{"data": []byte(strings.Repeat("€", 10_000))})
	c.importZnodes(znodes)

	p.click(".toolbar button")
	p.awaitText("main", "fluss", "zookeeper")
	p.click(`a[href="#/znodes/fluss"]`)
	p.awaitText("main", markup, "The data is empty")
	p.click(`a[href*="img"]`)
	p.awaitText("pre", markup)
	p.click(`h1 a[href="#/znodes/fluss"]`)
	p.click(`a[href="#/znodes/fluss/tables"]`)
	p.awaitText(
		"main",
		`"owner":"shop"`,
		"0x30000002a",
		"digest:fluss:c2VjcmV0",
		"read, write, create, delete, admin",
		"t199",
	)
	if strings.Contains(p.text("main"), "t200") {
		t.Error("the first page has more than 200 children")
	}

	p.screenshot("znodes")
	p.phone("znodes-phone")
	p.click("section p button")
	p.awaitText("main", "t000", "t204")
	p.typeText("input[type=search]", "t20")
	p.awaitText("main > div > section tbody tr:first-child", "t200")

	for path, want := range map[string][]string{
		"tables/t000": {"The data is null"}, "binary": {"00 01 fe"}, "large": {"€€€", "Only the first 16 KiB"},
		"missing": {"Znode /fluss/missing does not exist"},
	} {
		p.open("#/znodes/fluss/" + path)
		p.awaitText("main", want...)
	}

	p.open("#/cluster")
	p.awaitText(".facts", "Znodes\n214", "ZooKeeper sessions\n0")
}
