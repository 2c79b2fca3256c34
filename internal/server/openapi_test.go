package server

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"
)

// The OpenAPI description contains every path in http.yaml. If not, run "make generate".
func TestOpenAPI_EveryPath(t *testing.T) {
	var doc struct {
		Paths map[string]map[string]struct{ OperationID string }
	}
	if err := json.Unmarshal(openAPI, &doc); err != nil {
		t.Fatal(err)
	}
	rules, err := os.ReadFile("../../api/stave/v1/http.yaml")
	if err != nil {
		t.Fatal(err)
	}
	list := regexp.MustCompile(`selector: stave\.v1\.(\w+)\.(\w+), (\w+): "([^"]+)"`).FindAllStringSubmatch(string(rules), -1)
	if len(list) < 50 {
		t.Fatalf("%d rules in http.yaml", len(list))
	}
	for _, r := range list {
		path := strings.ReplaceAll(r[4], "=**", "")
		if got, want := doc.Paths[path][r[3]].OperationID, r[1]+"_"+r[2]; got != want {
			t.Errorf("%s %s is %q, want %s", r[3], path, got, want)
		}
	}
}
