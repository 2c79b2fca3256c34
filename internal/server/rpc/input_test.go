package rpc

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"
	"testing/iotest"
)

func TestInputBuffer_BorrowsOnlyForLargeInput(t *testing.T) {
	data := make([]byte, 1<<18)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // it never fails

	for name, tt := range map[string]struct {
		source     io.Reader
		frameBytes int
		borrows    bool
	}{
		"small frames that trickle": {iotest.OneByteReader(bytes.NewReader(data)), 128, false},
		"small frames in a burst":   {bytes.NewReader(data), 128, true},
		"full frames":               {iotest.DataErrReader(bytes.NewReader(data)), maxFrameBytes, true},
	} {
		b := &inputBuffer{source: tt.source, pool: &inputPool{}}
		var got []byte
		borrowed := false
		for len(got) < len(data) {
			if _, err := b.Peek(tt.frameBytes); err != nil {
				t.Fatalf("%s: Peek after %d bytes: %v", name, len(got), err)
			}
			borrowed = borrowed || b.borrowed != nil

			frame := make([]byte, tt.frameBytes)
			n, _ := b.Read(frame) // Peek has succeeded
			got = append(got, frame[:n]...)
		}

		if !bytes.Equal(got, data) {
			t.Errorf("%s: the input was corrupted", name)
		}
		if _, err := b.Peek(1); err == nil || b.borrowed != nil {
			t.Errorf("%s: the idle connection holds a large buffer", name)
		}
		if borrowed != tt.borrows {
			t.Errorf("%s: borrowed = %t, want %t", name, borrowed, tt.borrows)
		}
	}
}
