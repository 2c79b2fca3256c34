// Package console embeds the web console. The console is a set of static files that use the JSON
// API to display the state of a cluster.
package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"fmt"
	"net/http"
	"path"
	"time"
)

//go:embed static
var static embed.FS

// policy is the Content Security Policy. Under this policy, the page can load only its own files
// and can call only the node that served it.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// types maps file extensions to content types. Package mime is not used because its table depends
// on the system.
var types = map[string]string{
	".css": "text/css; charset=utf-8", ".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8",
	".svg": "image/svg+xml",
}

// Files returns a handler for each file, keyed by URL path. The files contain no cluster data and
// need no authentication.
func Files() map[string]http.Handler {
	out := map[string]http.Handler{}
	entries, _ := static.ReadDir("static") // the directory is embedded
	for _, e := range entries {
		data, _ := static.ReadFile("static/" + e.Name()) // the file is embedded
		url := "/console/" + e.Name()
		if e.Name() == "index.html" {
			url = "/"
		}
		out[url] = file(e.Name(), data)
	}
	return out
}

func file(name string, data []byte) http.Handler {
	tag := fmt.Sprintf(`"%.8x"`, sha256.Sum256(data))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Type", types[path.Ext(name)])
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-cache") // browsers revalidate with ETag, because nodes may have different versions
		h.Set("ETag", tag)
		http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(data))
	})
}
