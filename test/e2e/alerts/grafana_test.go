package alerts

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
)

var histogramSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)

// Every dashboard query parses and uses only metrics that docs/reference/metrics.md documents.
func TestDashboard(t *testing.T) {
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}

	text, err := os.ReadFile("../../../deploy/monitoring/grafana.json")
	if err == nil {
		err = json.Unmarshal(text, &board)
	}
	if err != nil || len(board.Panels) == 0 {
		t.Fatalf("dashboard has %d panels (error: %v), want at least one", len(board.Panels), err)
	}

	docs, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range board.Panels {
		for _, q := range p.Targets {
			e, err := parser.NewParser(parser.Options{}).ParseExpr(q.Expr)
			if err != nil {
				t.Errorf("%s: %v", p.Title, err)
				continue
			}
			parser.Inspect(e, func(n parser.Node, _ []parser.Node) error {
				if v, ok := n.(*parser.VectorSelector); ok &&
					!strings.Contains(string(docs), "`"+histogramSuffix.ReplaceAllString(v.Name, "")+"`") {
					t.Errorf("%s: docs/reference/metrics.md does not document %s", p.Title, v.Name)
				}
				return nil
			})
		}
	}
}
