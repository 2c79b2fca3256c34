package admin

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// The last renewal of a dead process can commit after the recovery has started.
func TestRecover_LateRenewalIsNoSignOfLife(t *testing.T) {
	const ttl = 1000
	live := func(renewTime catalog.Millis) *catalog.Server {
		return &catalog.Server{Incarnation: 1, Live: true, TTL: ttl, RenewTime: renewTime}
	}

	tests := []struct {
		name     string
		lost     *catalog.Server
		wantWait bool
	}{
		{name: "one late renewal", lost: live(300), wantWait: true},
		{name: "renewals for one TTL", lost: live(ttl), wantWait: true},
		{name: "renewals for more than a TTL", lost: live(ttl + 1)},
		{name: "expired after a late renewal", lost: &catalog.Server{Incarnation: 1, TTL: ttl, RenewTime: 300}},
		{name: "started again", lost: &catalog.Server{Incarnation: 2, Live: true, TTL: ttl, RenewTime: 300}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			before := map[catalog.ServerID]*catalog.Server{0: live(0), 1: live(0)}
			now := map[catalog.ServerID]*catalog.Server{0: live(2 * ttl), 1: tt.lost}

			err := checkAccountedFor(Recovery{Lost: []catalog.ServerID{1}}, "", before, now)

			waits := err != nil && strings.Contains(err.Error(), "tablet server 1 is listed as lost")
			if waits != tt.wantWait || (err != nil && !waits) {
				t.Errorf("checkAccountedFor() = %v, want a wait for server 1: %t", err, tt.wantWait)
			}
		})
	}
}
