package raftlog

import (
	"errors"
	"log/slog"
	"os"
	"runtime"
	"syscall"
	"testing"
)

// If one copy of the stable file cannot be read, for example because of a bad sector, it is
// rewritten from the other copy.
func TestStable_CopyUnreadable(t *testing.T) {
	const nobody = 65534
	for i, name := range StableFiles {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			s, err := openStable(".", slog.New(slog.DiscardHandler))
			if err == nil {
				err = s.change(func(st *stableState) { st.Values = map[string][]byte{"term": {7}} })
			}
			if err := errors.Join(err, s.close(), os.Chmod(name, 0o200)); err != nil {
				t.Fatal(err)
			}
			if os.Geteuid() == 0 { // root can read every file
				if err := errors.Join(os.Chown(".", nobody, -1), os.Chown(StableFiles[0], nobody, -1),
					os.Chown(StableFiles[1], nobody, -1)); err != nil {
					t.Fatal(err)
				}
			}

			ended := make(chan struct{})
			go func() {
				defer close(ended)
				runtime.LockOSThread() // the thread exits with this goroutine
				if os.Geteuid() == 0 {
					_ = syscall.Setfsuid(nobody) // the effect is checked below
				}
				if _, err := s.copies[i].read(); !errors.Is(err, syscall.EACCES) {
					t.Errorf("read %s: %v", name, err)
				}
				s, err := openStable(".", slog.New(slog.DiscardHandler))
				if err != nil || s.state.Values["term"][0] != 7 {
					t.Errorf("Open returned an unexpected result: %+v, %v", s, err)
				}
			}()
			<-ended
		})
	}
}
