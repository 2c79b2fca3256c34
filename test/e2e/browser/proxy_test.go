package browser

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
)

// startNginx serves a node below /stave/ with the settings of the guide, and returns the port.
func startNginx(t *testing.T, node string) string {
	t.Helper()
	program, err := exec.LookPath("nginx")
	if err != nil {
		program = "/usr/sbin/nginx" // only root has this directory in its path
	}

	_, settings, _ := strings.Cut(
		string(testkit.Must(os.ReadFile("../../../docs/guides/reverse-proxy.md"))(t)),
		"```nginx",
	)
	settings, _, _ = strings.Cut(strings.ReplaceAll(settings, "http://10.0.0.1:7501", node), "```")

	dir := t.TempDir()
	addr := testkit.Addrs(t, 1)[0]
	config := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(config, fmt.Appendf(nil, `daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
  access_log off;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  server { listen %s; %s }
}`, addr, settings), 0o644); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(program, "-p", dir, "-c", config, "-e", "stderr")
	nginx, err := testproc.Start(cmd, filepath.Join(dir, "nginx.log"))
	if err != nil {
		t.Fatal("nginx is not installed: ", err)
	}
	killOnCleanup(t, "nginx", nginx)

	testkit.AwaitNoError(t, "nginx", func() error {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})

	_, port, _ := net.SplitHostPort(addr)
	return port
}

func TestKeys_BehindNginx(t *testing.T) {
	c := newCluster(t, 1, "")
	c.urls["proxy"] = "http://127.0.0.1:" + startNginx(t, c.urls["n1"]) + "/stave"
	call := func(method, path string, body object) {
		t.Helper()
		testkit.NoError(t, c.try(method, "proxy", path, body, nil))
	}

	for _, key := range []string{"jobs/kept", "jobs//deleted", "b", "a/../b", "a%2F.%2Fc", "50%25", "q%3Fx", "line%0D%0Aend"} {
		call("PUT", "/v1/kv/"+key, object{"value": []byte(key)})
	}
	half := make([]byte, 450_000)
	call("POST", "/v1/kv:txn", object{"ops": []object{{"key": "b", "value": half}, {"key": "large", "value": half}}})
	call("DELETE", "/v1/kv/jobs//?prefix=true", nil)

	var list struct {
		KeyValues []struct{ Key string } `json:"key_values"`
	}
	testkit.NoError(t, c.try("GET", "n1", "/v1/kv?keys_only=true", nil, &list))
	want := "[{50%} {a/../b} {a/./c} {b} {jobs/kept} {large} {line\r\nend} {q?x}]"
	if got := fmt.Sprint(list.KeyValues); got != want {
		t.Errorf("keys = %q, want %q", got, want)
	}
}

// The console works behind nginx. The proxy has a host name, because browsers treat loopback
// addresses as secure and send them headers that a real proxy does not get over plain HTTP.
func TestConsole_BehindNginx(t *testing.T) {
	c := newCluster(t, 1, "")
	c.smallTable("shop.orders", "1")
	port := startNginx(t, c.urls["n1"])
	browser := newBrowser(t, chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP gateway 127.0.0.1, MAP evil.example 127.0.0.1"))
	p := newPage(t, browser, "http://gateway:"+port+"/stave#/table/shop.orders") // nginx redirects to /stave/
	p.awaitText("#node", "n1 is the leader")
	route := func(p *page) {
		p.awaitText(".legend", "epoch 0")
		p.typeText("#row", `{"id":42,"dt":"a"}`)
		p.pressEnter("#row")
	}

	t.Run("POST", func(t *testing.T) {
		route(p.of(t))
		p.of(t).awaitText(".result", "of 4")
	})

	t.Run("watch", func(t *testing.T) {
		p := p.of(t)
		p.open("#/events")
		p.awaitText(".events", "CreatePartitions")
		c.do("PUT", "/v1/kv/live", object{"value": "eA=="}, nil)
		p.awaitText(".events", "key live created")
	})

	t.Run("DNS rebinding", func(t *testing.T) {
		p := p.of(t)
		p.run(chromedp.Navigate("http://evil.example:" + port + "/stave/#/table/shop.orders"))
		route(p)
		p.awaitText("main", "is not a known host name")
	})
}
