package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestHasDurableData(t *testing.T) {
	session := AttachSession{PasswordHash: make([]byte, SessionHashBytes), TTL: 1000}
	for name, tt := range map[string]struct {
		commands []catalog.Command
		want     bool
	}{
		"empty": {nil, false},
		"lock": {
			[]catalog.Command{syscmd.RegisterClient{}, catalog.PutKV{Key: "lock/a/1.1", Session: 1}}, false,
		},
		"ZooKeeper session": {[]catalog.Command{session}, false},
		"key":               {[]catalog.Command{catalog.PutKV{Key: "k"}}, true},
		"counter":           {[]catalog.Command{catalog.AllocateIDs{Counter: "c", Count: 1}}, true},
		"database":          {[]catalog.Command{catalog.CreateDatabase{Name: "d"}}, true},
	} {
		tx := New().Begin()
		for i, cmd := range tt.commands {
			if res, _ := tx.Apply(catalog.Revision(i+1), Envelope{}, cmd); res.Rejection.Code != catalog.Done {
				t.Fatalf("%s: %v", name, res.Err())
			}
		}
		if got := tx.Publish().HasDurableData(); got != tt.want {
			t.Errorf("%s: HasDurableData() = %t, want %t", name, got, tt.want)
		}
	}
}
