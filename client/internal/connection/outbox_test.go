package connection

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestOutbox(t *testing.T) {
	const size = 10 << 10
	type leaves = []func()
	for name, tc := range map[string]struct {
		requestBytes int
		then         func(*outbox, leaves)
		// wantFirst and wantLater are the numbers of requests that enter before and after that.
		wantFirst, wantLater int
	}{
		"nothing is written": {size, func(*outbox, leaves) {}, 6, 0},
		"three are written":  {size, func(o *outbox, _ leaves) { o.recordWrite(3 * size) }, 6, 3},
		"more is written":    {size, func(o *outbox, _ leaves) { o.recordWrite(100 * size) }, 6, 6},
		"one is abandoned":   {size, func(_ *outbox, l leaves) { l[4]() }, 6, 1},
		"a written one ends": {size, func(o *outbox, l leaves) { o.recordWrite(size); l[0]() }, 6, 1},
		"large requests":     {4 << 20, func(o *outbox, _ leaves) { o.recordWrite(16 << 10) }, 4, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			o := newOutbox()
			fill := func() (entered leaves) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				for {
					leave, err := o.enter(ctx, tc.requestBytes)
					if err != nil {
						return entered
					}
					entered = append(entered, leave)
				}
			}

			first := fill()
			tc.then(o, first)
			if later := fill(); len(first) != tc.wantFirst || len(later) != tc.wantLater {
				t.Errorf("%s: %d and then %d requests entered, want %d and %d",
					name, len(first), len(later), tc.wantFirst, tc.wantLater)
			}
		})
	}
}
