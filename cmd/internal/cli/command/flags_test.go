package command

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/stavedb/stave/catalog"
)

func TestParseIncarnation(t *testing.T) {
	for _, i := range []catalog.Incarnation{{}, {Number: 1_764_500_000_000, Random: 1<<64 - 1}, {Number: 1}, {Random: 1}} {
		if got, err := parseIncarnation(Incarnation(i).String()); err != nil || got != i {
			t.Errorf("parseIncarnation() = %v, %v, want %v", got, err, i)
		}
	}
	for _, s := range []string{
		"1", "1-", "-1", "1-2", "01-0000000000000002", "1-000000000000000A", "1-0000000000000002 ",
	} {
		if got, err := parseIncarnation(s); err == nil {
			t.Errorf("parseIncarnation(%q) = %v, want an error", s, got)
		}
	}
}

func TestSizeFlag(t *testing.T) {
	t.Parallel()
	var size uint64
	flags := pflag.NewFlagSet("test", pflag.ContinueOnError)
	SizeFlag(flags, &size, "quota", "")

	for text, want := range map[string]uint64{"1GiB": 1 << 30, "2 mb": 2e6, "4096": 4096, "0": 0} {
		if err := flags.Set("quota", text); err != nil || size != want {
			t.Errorf("--quota %s is %d with the error %v, want %d", text, size, err, want)
		}
	}

	for _, text := range []string{"", "-1", "1.5GiB", "1G", "9999999TiB"} {
		err := flags.Set("quota", text)
		want := fmt.Sprintf("invalid --quota %q: expected a whole number of bytes", text)
		if err == nil || !strings.HasPrefix(DescribeFlagError(err), want) {
			t.Errorf("--quota %s has the error %v, want %q", text, err, want)
		}
	}
}
