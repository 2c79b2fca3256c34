package tablet

import (
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestConfig_ReportsAllProblems(t *testing.T) {
	err := Config{ID: -1, TTL: time.Millisecond, DrainTimeout: -1, MaxLag: 1}.Validate()
	for _, field := range []string{"ID", "Addr", "Store", "TTL", "DrainTimeout", "MaxLag"} {
		if err == nil || !strings.Contains(err.Error(), "Config."+field) {
			t.Errorf("the error does not mention %s: %v", field, err)
		}
	}
}

func TestConfig_RequiresDirUnlessStorageIsShared(t *testing.T) {
	for name, cfg := range map[string]Config{
		"logs":         {Logs: &epochLog{}},
		"shared store": {Store: SharedStore{}, Dir: "data"},
	} {
		cfg.Addr = "s:1"
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "Config.Dir") {
			t.Errorf("%s: Validate() = %v, want an error about Config.Dir", name, err)
		}
	}
}

func TestConfig_RejectsLocalStore(t *testing.T) {
	cfg := Config{Addr: "s:1", Dir: "data", Store: struct{ Store }{}}
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "use Config.Logs") {
		t.Errorf("Validate() = %v, want advice to use Config.Logs", err)
	}
}

func TestConfig_Limits(t *testing.T) {
	cases := []struct {
		cfg     Config
		invalid string // the field that the error names
	}{
		{Config{TTL: minTTL, MaxLag: minMaxLag}, ""},
		{Config{TTL: maxTTL, MaxLag: maxTTL}, ""},
		{Config{TTL: minTTL - 1}, "TTL"},
		{Config{TTL: maxTTL + 1}, "TTL"},
		{Config{MaxLag: minMaxLag - 1}, "MaxLag"},
		{Config{MaxLag: maxTTL + 1}, "MaxLag"},
		{Config{MaxTrimDelay: -1}, "MaxTrimDelay"},
		{Config{DrainTimeout: -1}, "DrainTimeout"},
	}
	for _, c := range cases {
		c.cfg.Addr = "s:1"
		c.cfg.Store = SharedStore{}
		if c.invalid == "" {
			testkit.NoError(t, c.cfg.Validate())
			continue
		}

		_, err := Start(t.Context(), nil, c.cfg)
		if err == nil || !strings.Contains(err.Error(), "Config."+c.invalid) {
			t.Errorf("Start(%+v) = %v, want an error about %s", c.cfg, err, c.invalid)
		}
	}
}
