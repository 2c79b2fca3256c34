package kv

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

type record struct {
	bucket, key string
	server      catalog.ServerID
	epoch       catalog.LeaderEpoch
}

func TestCheckDir(t *testing.T) {
	good := []record{{"0", "a", 1, 0}, {"0", "b", 1, 0}, {"0", "a", 2, 1}, {"1", "c", 2, 0}, {"1", "c", 2, 3}}
	tests := []struct {
		name string
		more []record
		want string
	}{
		{"good", nil, ""},
		{
			"an older leader wrote after a newer one",
			[]record{{"0", "a", 1, 0}},
			"leader epoch 0 of server 1 follows epoch 1 of server 2",
		},
		{"two leaders of one epoch", []record{{"0", "d", 1, 1}}, "servers 2 and 1 both wrote in leader epoch 1"},
		{"a key in two buckets", []record{{"1", "a", 2, 3}}, "is in bucket 0 and in bucket 1"},
		{"a foreign file", []record{{"x", "a", 2, 3}}, "is not a bucket file"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			files := map[string][]byte{}
			for _, r := range append(good[:len(good):len(good)], tt.more...) {
				files[r.bucket] = appendRecord(files[r.bucket], []byte(r.key), []byte("v"), r.server, r.epoch)
			}

			files["0"] = append(files["0"], "half a rec"...)
			part := filepath.Join(dir, "7", "3")
			if err := os.MkdirAll(part, 0o755); err != nil {
				t.Fatal(err)
			}

			for name, raw := range files {
				if err := os.WriteFile(filepath.Join(part, name+".log"), raw, 0o644); err != nil {
					t.Fatal(err)
				}
			}

			got, err := CheckDir(dir)
			if tt.want == "" {
				if err != nil || got.Partitions != 1 || got.Buckets != 2 || got.Rows != 3 || got.Records != 5 ||
					len(got.Writers) != 2 {
					t.Errorf("%+v, %v", got, err)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("CheckDir() error = %v, want %q", err, tt.want)
			}
		})
	}
}
