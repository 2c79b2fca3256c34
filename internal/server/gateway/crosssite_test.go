package gateway_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Pages on other websites can neither write nor read through the API. Other clients are not
// affected.
func TestHTTP_RejectsCrossSite(t *testing.T) {
	w, _ := newWeb(t, "stave.example.com")
	for _, tt := range []struct {
		name, method, host, header, value string
		code                              int
	}{
		{"curl -d", "POST", "", "Content-Type", "application/x-www-form-urlencoded", 200},
		{"form of another site", "POST", "", "Sec-Fetch-Site", "cross-site", 403},
		{"another site, old browser", "POST", "", "Origin", "http://evil.example", 403},
		{"same host, other port", "POST", "", "Sec-Fetch-Site", "same-site", 403},
		{"own page", "POST", "", "Sec-Fetch-Site", "same-origin", 200},
		{"read via DNS rebinding", "GET", "evil.example:7501", "", "", 403},
		{"write via DNS rebinding", "POST", "evil.example", "Origin", "http://evil.example", 403},
		{"configured name", "GET", "Stave.example.com.:7501", "", "", 200},
		{"name of a service", "GET", "stave:7501", "", "", 200},
		{"address", "GET", "[::1]:7501", "", "", 200},
	} {
		path, body := "/v1/databases", ""
		if tt.method == "POST" {
			body = `{"name":"shop","if_not_exists":true}`
		}

		req, err := http.NewRequestWithContext(testkit.Context(t), tt.method, w.base+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}

		req.Host = tt.host
		if tt.header != "" {
			req.Header.Set(tt.header, tt.value)
		}

		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}

		_ = res.Body.Close()
		if res.StatusCode != tt.code {
			t.Errorf("%s: status = %d, want %d", tt.name, res.StatusCode, tt.code)
		}
	}
}
