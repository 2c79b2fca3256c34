package scaling

import (
	"context"
	"os"
	"path/filepath"
	"testing"
)

func TestPublish_RequiresCompleteRun(t *testing.T) {
	for _, failure := range []error{nil, context.Canceled} {
		path := filepath.Join(t.TempDir(), "scaling.md")
		if err := os.WriteFile(path, nil, 0o644); err != nil {
			t.Fatal(err)
		}
		all := []*plan{{Series: Series{Points: []Point{{Size: 1}, {Size: 2, Err: failure}}}}}
		err := publish(path, "", all)
		document, _ := os.ReadFile(path)
		if want := failure == nil; (err == nil) != want || (len(document) > 0) != want {
			t.Errorf("measurement error %v: publish() = %v, and the document is %q", failure, err, document)
		}
	}
}
