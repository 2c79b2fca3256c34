package workpool

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestPool_LimitsAndDiscardsTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := Pool{Limit: 3}
		var finished atomic.Int32
		task := func() {
			time.Sleep(time.Second)
			finished.Add(1)
		}
		for range 10 {
			pool.Go(task)
		}

		time.Sleep(1500 * time.Millisecond)
		pool.Close()
		pool.Go(task)
		time.Sleep(time.Minute)
		if got := finished.Load(); got != 6 {
			t.Errorf("%d tasks finished, want two rounds of three", got)
		}
	})
}
