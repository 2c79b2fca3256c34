package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func TestVariables_NearMissIsAnError(t *testing.T) {
	for wrong, right := range map[string]string{
		"STAVE_ZOOKEEPER_REQUIRES_AUTH": "STAVE_ZOOKEEPER_REQUIRE_AUTH",
		"STAVE_ZK_REQUIRE_AUTH":         "STAVE_ZOOKEEPER_REQUIRE_AUTH",
		"stave_zookeeper-require-auth":  "STAVE_ZOOKEEPER_REQUIRE_AUTH",
		"STAVE_ZOOKEEPER_PORT":          "STAVE_ZOOKEEPER_ADDR",
		"STAVE_INITIAL_OPERATORS":       "STAVE_INITIAL_OPERATOR",
		"STAVE_JION":                    "STAVE_JOIN",
		"STAVE_BACKUP_DIR":              "STAVE_BACKUP_TO",
		"STAVE_BACKUP_EVERY":            "STAVE_BACKUP_INTERVAL",
		"STAVE_BACKUP_KEEP":             "STAVE_BACKUP_RETENTION",
		"STAVE_MAX_IN_FLIGHT":           "STAVE_MAX_IN_FLIGHT_BYTES",
		"STAVE_MAX_REQUESTS":            "STAVE_MAX_REQUESTS_PER_SECOND",
		"STAVE_ZOOKEEPER_CA_FILE":       "STAVE_ZOOKEEPER_TLS_CA",
		"STAVE_ZOOKEEPER_CERT_FILE":     "STAVE_ZOOKEEPER_TLS_CERT",
		"STAVE_ZOOKEEPER_KEY_FILE":      "STAVE_ZOOKEEPER_TLS_KEY",
	} {
		r := runner{env: map[string]string{wrong: "1"}}
		r.fails(t, command.ExitUsage, []string{wrong, right + "?"}, "server")
	}

	// A client would otherwise send its command to the default endpoint.
	r := runner{env: map[string]string{"STAVE_ENDPOINT": "staging:7401"}}
	r.fails(t, command.ExitUsage, []string{"STAVE_ENDPOINTS?"}, "database", "drop", "shop")
	r.must(t, "version")
}

func TestVariables_UnrelatedOnesAreIgnored(t *testing.T) {
	r := runner{env: map[string]string{}}
	for _, name := range strings.Fields("VERSION IP BIN HOME FULL_TESTS LOCK_KEY LOCK_TOKEN TOKEN ENDPOINTS") {
		r.env["STAVE_"+name] = "1"
	}
	for _, service := range []string{"STAVE", "STAVE_HEADLESS", "STAVE_ZOOKEEPER", "STAVE_HTTP"} {
		for _, link := range strings.Fields(
			"PORT SERVICE_HOST SERVICE_PORT SERVICE_PORT_ZOOKEEPER_TLS PORT_9500_TCP PORT_9500_TCP_ADDR") {
			r.env[service+"_"+link] = "tcp://10.0.0.1:9500"
		}
	}
	r.fails(t, command.ExitUsage, []string{"--data-dir is required"}, "server")
}
