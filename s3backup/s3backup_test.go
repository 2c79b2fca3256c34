package s3backup_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stavedb/stave/s3backup"
)

func TestOpen_RejectsInvalidURLWithoutPrintingSecret(t *testing.T) {
	for url, want := range map[string]string{
		"s3://key:hunter2@backups/stave":           "contains credentials",
		"s3://key:hunter2/more@backups/stave":      "contains credentials",
		"s3://backups?endpoint=key:hunter2@s3.lan": "contains credentials",
		"s3://backups/stave?secret=hunter2":        `unknown parameter "secret"`,
		"s3://backups/stave?insecure=yes":          "want true or false",
	} {
		_, err := s3backup.Open(url)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("Open(%q) error = %v, want %q and no secret", url, err, want)
		}
	}
}

func TestList_CanceledIsNotEmpty(t *testing.T) {
	store, err := s3backup.Open("s3://backups/stave?endpoint=127.0.0.1:1&region=r")
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if list, err := store.List(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("List() = %v, %v; want context.Canceled", list, err)
	}
}
