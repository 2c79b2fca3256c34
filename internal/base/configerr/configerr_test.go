package configerr

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"
)

func TestRename(t *testing.T) {
	inner := Errorf("%s %q: %w", Field("Old"), "Config.Dir", fs.ErrNotExist)
	err := fmt.Errorf("start: %w", errors.Join(
		Rename(inner, map[Field]Field{"Old": "New"}),
		Errorf("%s requires %s: %w", Field("Dir"), Field("Other"), Errorf("set %s", Field("Dir"))),
	))
	if want := "start: Config.New \"Config.Dir\": file does not exist\nConfig.Dir requires Config.Other: set Config.Dir"; err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}

	// A value that looks like a field name is not renamed.
	err = Rename(err, map[Field]string{"New": "--new", "Dir": "--dir"})
	if want := "start: --new \"Config.Dir\": file does not exist\n--dir requires Config.Other: set --dir"; err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%v does not wrap %v", err, fs.ErrNotExist)
	}

	if err := Rename(nil, map[Field]string{}); err != nil {
		t.Errorf("Rename(nil) = %v, want nil", err)
	}
}
