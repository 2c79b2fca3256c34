package node

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// proxiedDrop returns a request to drop a database, as a reverse proxy on the same host delivers it.
func proxiedDrop(t *testing.T, authorization string) *http.Request {
	ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	r := httptest.NewRequestWithContext(ctx, "DELETE", "http://127.0.0.1/v1/databases/shop", nil)
	r.RemoteAddr = "127.0.0.1:40000"
	r.Header.Set("Authorization", authorization)
	return r
}

func TestHandler_TrustsNoListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, _ := newCA(t)
		plain := start(t, stave.Config{})
		insecure := start(t, stave.Config{Insecure: true})
		secured := start(t, stave.Config{TLS: node("n1"), InitialOperators: []string{"ann"}})
		byHost := stave.WithPrincipal(func(r *http.Request) string { return r.Header.Get("Authorization") })
		open := stave.WithoutAuthentication()
		forged, _ := api.NewToken("ann")

		for _, tt := range []struct {
			name          string
			handler       http.Handler
			authorization string
			want          int
		}{
			{"anonymous", plain.Handler(), "", 401},
			{"forged token", plain.Handler(), "Bearer " + forged, 401},
			{"insecure ports", insecure.Handler(), "", 401},
			{"nil function", plain.Handler(stave.WithPrincipal(nil)), "", 401},
			{"rejected by the host", plain.Handler(byHost, open), "", 401},
			{"accepted by the host", plain.Handler(byHost), "ann", 200},
			{"opt-out", plain.Handler(open), "", 200},
			{"opt-out with TLS", secured.Handler(open), "", 401},
			{"operator", secured.Handler(byHost), "ann", 200},
			{"no permission", secured.Handler(byHost), "eve", 403},
			{"named like a node", secured.Handler(byHost), "n1", 403},
		} {
			for _, s := range []*stave.Server{plain, insecure, secured} {
				testkit.Must(s.Client().Do(t.Context(), catalog.CreateDatabase{Name: "shop", IfNotExists: true}))(t)
			}
			if code, text := serve(tt.handler, proxiedDrop(t, tt.authorization)); code != tt.want {
				t.Errorf("%s: status = %d (%s), want %d", tt.name, code, text, tt.want)
			}
		}

		// These requests have no TCP address, like those from a Unix socket.
		for path, want := range map[string]int{"/readyz": 200, "/metrics": 401, "/v1/kv": 401} {
			if code, _ := serve(plain.Handler(), httptest.NewRequest("GET", "http://localhost"+path, nil)); code != want {
				t.Errorf("GET %s: status = %d, want %d", path, code, want)
			}
		}
	})
}
