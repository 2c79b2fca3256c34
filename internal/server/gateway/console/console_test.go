package console

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

// Every file is served with a content type and a Content Security Policy. A file is not sent again
// if its ETag matches.
func TestFiles(t *testing.T) {
	files := Files()
	for path, h := range files {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
		header := w.Result().Header
		if w.Code != http.StatusOK || header.Get("Content-Type") == "" || header.Get("Content-Security-Policy") != policy {
			t.Errorf("GET %s returned status %d and header %v, want 200 with a content type and the policy",
				path, w.Code, header)
		}

		again := httptest.NewRequest("GET", path, nil)
		again.Header.Set("If-None-Match", header.Get("ETag"))
		w = httptest.NewRecorder()
		h.ServeHTTP(w, again)
		if w.Code != http.StatusNotModified {
			t.Errorf("GET %s with a matching ETag: status = %d, want 304", path, w.Code)
		}
	}

	if files["/"] == nil || files["/console/main.js"] == nil {
		t.Errorf("the page or its script is missing: %v", files)
	}
}

// The console's files total at most 200 KB. They load nothing from other hosts, and never build
// HTML from cluster data.
func TestFiles_Content(t *testing.T) {
	size := 0
	forbidden := regexp.MustCompile(
		`innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function|https?://|style="|<script>| on\w+="`,
	)
	err := fs.WalkDir(static, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := static.ReadFile(name)
		size += len(data)
		text := strings.ReplaceAll(string(data), "http://www.w3.org/2000/svg", "") // an XML namespace
		if found := forbidden.FindString(text); found != "" {
			t.Errorf("%s contains forbidden text %q", name, found)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if size > 200_000 {
		t.Errorf("total file size = %d bytes, want at most 200,000", size)
	}
}
