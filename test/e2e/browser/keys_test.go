package browser

import (
	"net/url"
	"strings"
	"testing"
)

func TestConsole_KeysAndSessions(t *testing.T) {
	c := newCluster(t, 1, "")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/sessions")
	p.awaitText("main", "No session owns a key")
	sessions := map[string]string{}
	for _, name := range []string{"zoe", "adam"} {
		var client struct {
			ID string `json:"client_id"`
		}
		c.do("POST", "/v1/clients", object{"name": name, "ttl_ms": 600_000}, &client)
		c.do("PUT", "/v1/kv/lock/compaction/"+name, object{"value": []byte("host of " + name), "session": client.ID}, nil)
		sessions[name] = client.ID
	}

	p.awaitText(".locks tbody tr:first-child", "compaction", "held", " ago", "host of zoe")
	p.awaitText("[data-key=sessions]", "zoe\thost of zoe")
	p.awaitText(".locks tbody tr:last-child", "compaction", "waiting", "host of adam")
	p.screenshot("sessions")
	p.phone("sessions-phone")
	c.do("DELETE", "/v1/clients/"+sessions["zoe"], nil, nil)
	p.awaitText(".locks tbody tr:first-child", "held", "host of adam")

	stave(t, "kv", "put", "config//../mode", "<b>fast</b>", "--endpoints", c.api["n1"])
	p.open("#/keys")
	p.awaitText("main", "config//../mode", "lock/compaction/adam")
	p.screenshot("keys")
	p.phone("keys-phone")
	p.click(`a[href="#/sessions/` + sessions["adam"] + `"]`)
	p.awaitText(".locks", "host of adam")
	p.open("#/keys")
	p.awaitText("main", "config//../mode")
	p.click(".keys tbody a")
	p.awaitText("main pre", "<b>fast</b>")
	p.screenshot("key")
	p.open("#/keys/config")
	p.awaitText("main", "This key does not exist")
	p.open("#/keys")
	p.awaitText("main", "config//../mode")
	p.typeText("input[type=search]", "nothing")
	p.awaitText("main", "No keys have this prefix")
	if strings.Contains(p.text("main"), "config//") {
		t.Error("a key is shown although it does not have the prefix")
	}
}

// Different names look different, whatever characters they contain.
func TestConsole_UnprintableNames(t *testing.T) {
	c := newCluster(t, 1, "")
	var client struct {
		ID string `json:"client_id"`
	}

	c.do("POST", "/v1/clients", object{"name": "job\u202e1", "ttl_ms": 600_000}, &client)
	for _, key := range []string{"lock/rtl\u202egnp.exe/1", "lock/a b/1", "lock/a  b/1", " ", "tab\tbell\a"} {
		c.do("PUT", "/v1/kv/"+url.PathEscape(key), object{"value": []byte("one\ntwo\u202e"), "session": client.ID}, nil)
	}

	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/sessions")
	p.awaitText(".locks", `rtl\u202egnp.exe`, "a b", `a\x20\x20b`, `one\ntwo\u202e`)
	p.awaitText("[data-key=sessions]", `job\u202e1`)
	p.screenshot("sessions-unprintable")
	p.open("#/events")
	p.awaitText(".events", `key lock/rtl\u202egnp.exe/1 created`, `key \x20 created`)
	p.open("#/keys")
	p.awaitText("main", `lock/rtl\u202egnp.exe/1`, `tab\tbell\a`)
	p.awaitText(".keys tbody a", `\x20`)
	p.click(".keys tbody a")
	p.awaitText("h1", `Keys / \x20`)
	p.awaitText("main pre", "one\ntwo"+`\u202e`)
}

func TestConsole_InvalidAddress(t *testing.T) {
	c := newCluster(t, 1, "")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/keys/%")
	p.awaitText("main", "The address #/keys/% is not valid")
	p.awaitText("#node", "n1 is the leader")
	p.screenshot("invalid-address")
	p.open("#/__proto__")
	p.awaitText(".verdict", "Healthy")
}
