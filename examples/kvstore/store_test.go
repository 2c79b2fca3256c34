package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

func TestStore(t *testing.T) {
	err := stavetest.TestReplogStore(t.TempDir(), stavetest.ReplogStoreAccess{
		Open:   func(dir string) (replog.Store, error) { return newStore(dir, nil), nil },
		Encode: func(text []byte) []byte { return row{Key: []byte("key"), Value: text}.encode() },
	})
	if err != nil {
		t.Fatal(err)
	}
}

// applyAll updates the rows as if the whole log were committed.
func (b *bucket) applyAll() error {
	for b.Applied() < b.End() {
		records, err := b.Read(b.Applied(), 1)
		if err != nil {
			return err
		}
		if err := b.Apply(records[0]); err != nil {
			return err
		}
	}
	return nil
}

// A request can find a bucket just before the tablet server opens it again.
func TestStore_ClosedBucketHasNoRows(t *testing.T) {
	b := must(newStore(t.TempDir(), nil).Open(routing.TableBucket{})).(*bucket)
	if err := b.Apply(replog.Record{Data: row{Key: []byte("a"), Value: []byte("old")}.encode()}); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}

	if value, _, err := b.get([]byte("a")); err == nil {
		t.Errorf("get = %q, want an error", value)
	}
}

// Wherever a bit flips, the bucket either fails to open or returns the right rows.
func TestStore_FlippedBitAnywhere(t *testing.T) {
	const count = 100
	rowAt := func(i int) row { return row{Key: fmt.Append(nil, "key", i), Value: fmt.Appendf(nil, "%064d", i)} }

	s := newStore(t.TempDir(), nil)
	b := must(s.Open(routing.TableBucket{})).(*bucket)
	for i := range count {
		if err := b.Append([]replog.Record{{Data: rowAt(i).encode()}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.applyAll(); err != nil {
		t.Fatal(err)
	}
	if err := b.Trim(count - 10); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = must(s.Open(routing.TableBucket{})).(*bucket) // now both of bbolt's root pages have all records
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}

	intact := must(os.ReadFile(b.path))
	rejected := 0
	for position := 0; position < len(intact); position += 23 {
		data := bytes.Clone(intact)
		data[position] ^= 1 << (position % 8)
		s := newStore(must(os.MkdirTemp(s.dir, "")), nil)
		if err := os.WriteFile(filepath.Join(s.dir, filepath.Base(b.path)), data, 0o600); err != nil {
			t.Fatal(err)
		}

		log, err := s.Open(routing.TableBucket{})
		if err != nil {
			rejected++
			continue
		}
		damaged := log.(*bucket)
		if damaged.End() != count {
			t.Fatalf("byte %d: the log ends at %d, want %d", position, damaged.End(), count)
		}

		err = damaged.applyAll()
		for i := 0; i < count && err == nil; i++ {
			var value []byte
			value, _, err = damaged.get(rowAt(i).Key)
			if err == nil && !bytes.Equal(value, rowAt(i).Value) {
				t.Fatalf("byte %d: row %d is %q", position, i, value)
			}
		}
		_ = damaged.Close()
	}
	if rejected == 0 {
		t.Error("no flipped bit was detected")
	}
}

// The copied rows are ahead of the log. If the other replicas are then lost, new records reuse the offsets between.
func TestStore_LeadsRightAfterCopy(t *testing.T) {
	put := func(b *bucket, key, value string) {
		t.Helper()
		data := row{Key: []byte(key), Value: []byte(value)}.encode()
		if err := b.Append([]replog.Record{{Data: data}}); err != nil {
			t.Fatal(err)
		}
		if err := b.applyAll(); err != nil {
			t.Fatal(err)
		}
	}

	leader := must(newStore(t.TempDir(), nil).Open(routing.TableBucket{})).(*bucket)
	defer leader.Close()
	for _, key := range []string{"a", "b", "c"} {
		put(leader, key, "old")
	}
	if err := leader.Trim(1); err != nil {
		t.Fatal(err)
	}

	issuer := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	testkit.NoError(t, issuer.CA())
	credentials := must(certs.Open(certs.InDir(must(issuer.Node("n1", []string{"127.0.0.1"})))))
	peers := must(
		replog.NewTransport(replog.TransportConfig{TLS: credentials, IsMember: func(string) bool { return true }}),
	)
	defer peers.Close()
	copyCall.Handle(peers, func(context.Context, copyRequest) (copyResponse, error) { return leader.savedRows(nil) })

	web := httptest.NewUnstartedServer(peers)
	web.Listener = tls.NewListener(web.Listener, credentials.Server(tls.RequestClientCert))
	web.Start()
	defer web.Close()
	follower := must(newStore(t.TempDir(), peers).Open(routing.TableBucket{})).(*bucket)
	defer follower.Close()
	if err := follower.Reset(t.Context(), web.Listener.Addr().String(), leader.Start()); err != nil {
		t.Fatal(err)
	}

	put(follower, "a", "new")
	if value, _, err := follower.get([]byte("a")); err != nil || string(value) != "new" {
		t.Errorf("get = %q, %v, want the value that was just written", value, err)
	}
	follower.checkSize(t, "after the copy", 3*len("aold"))
}

// Each deletion listed all files, so a purge was quadratic.
func TestStore_DeletionIgnoresOtherFiles(t *testing.T) {
	allocations := func(partitions int) float64 {
		s := newStore(t.TempDir(), nil)
		for i := range partitions {
			path := s.pathOf(routing.TableBucket{Table: 1, Partition: catalog.PartitionID(i)})
			if err := errors.Join(os.WriteFile(path, nil, 0o600), os.WriteFile(path+copySuffix, nil, 0o600)); err != nil {
				t.Fatal(err)
			}
		}

		deleted := 0
		n := testing.AllocsPerRun(9, func() {
			d := tablet.Deletion{Table: 1, Partition: catalog.Some(catalog.PartitionID(deleted))}
			if err := s.Delete(t.Context(), d); err != nil {
				t.Fatal(err)
			}
			deleted++
		})
		if left, want := len(must(os.ReadDir(s.dir))), 2*(partitions-deleted); left != want {
			t.Errorf("%d files are left, want %d", left, want)
		}
		return n
	}

	if few, many := allocations(20), allocations(200); many > 2*few {
		t.Errorf("a deletion allocates %v times among 20 partitions, and %v times among 200", few, many)
	}
}
