// Package alerts tests the alerting rules with promtool, and checks the dashboard.
package alerts

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	rulesFile = "../../../deploy/monitoring/stave.yml"
	testsFile = "testdata/rules.yml"
)

func runPromtool(t *testing.T, file string) {
	t.Helper()
	if out, err := exec.Command("promtool", "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool test rules %s: %v\n%s", file, err, out)
	}
}

func TestAlerts(t *testing.T) { runPromtool(t, testsFile) }

func TestAlerts_EachRuleFires(t *testing.T) {
	rules := testkit.Must(os.ReadFile(rulesFile))(t)
	tests := testkit.Must(os.ReadFile(testsFile))(t)
	for _, rule := range regexp.MustCompile(`alert: (\w+)`).FindAllSubmatch(rules, -1) {
		if name := string(rule[1]); !strings.Contains(string(tests), fmt.Sprintf("ALERTS{alertname=%q", name)) {
			t.Errorf("no test in %s fires %s", testsFile, name)
		}
	}
}

type object = map[string]any

// Every problem fires, and the only advice that does is DISK_LOW.
func TestAlerts_CoverEveryCode(t *testing.T) {
	const node = `cluster_id="c1",node="n1"`
	series := []object{{"series": "stave_health_majority{" + node + "}", "values": "1x10"}}
	var alerts []object

	for code, severity := range healthcode.Table {
		name := fmt.Sprintf("stave_health_findings{%s,code=%q,severity=%q}", node, code, severity)
		series = append(series, object{"series": name, "values": "0 1x9"})
		if severity == healthcode.Advice && code != healthcode.DiskLow {
			continue
		}

		urgency := "warning"
		if severity == healthcode.Critical {
			urgency = "critical"
		}
		alerts = append(alerts, object{
			"exp_labels":      object{"cluster_id": "c1", "code": code, "severity": urgency},
			"exp_annotations": object{"summary": "cluster c1 reports " + code + "; run 'stave health'"},
		})
	}

	test := object{
		"interval":        "1m",
		"input_series":    series,
		"alert_rule_test": []object{{"eval_time": "8m", "alertname": "StaveUnhealthy", "exp_alerts": alerts}},
	}
	rules := testkit.Must(filepath.Abs(rulesFile))(t)
	text := testkit.Must(
		json.Marshal(object{"rule_files": []string{rules}, "tests": []object{test}}),
	)(
		t,
	) // JSON is valid YAML

	file := filepath.Join(t.TempDir(), "codes.yml")
	testkit.NoError(t, os.WriteFile(file, text, 0o600))
	runPromtool(t, file)
}
