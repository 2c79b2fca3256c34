package raftnode

import (
	"fmt"
	"runtime"
	"runtime/metrics"
	"time"

	"github.com/stavedb/stave/catalog"
)

const (
	// quotaInterval is how often the memory in use is measured.
	quotaInterval = 100 * time.Millisecond
	// collectShare limits forced garbage collections to 1/collectShare of the time.
	collectShare = 10
)

// watchMemory updates Node.memory, the live memory after the last garbage collection. While it
// is above the quota, watchMemory forces collections to find out whether deletions made room:
// without writes the next collection could be minutes away.
func (n *Node) watchMemory() {
	var next time.Time // when a collection may be forced again
	for {
		used, now := liveBytes(), time.Now()
		if used > uint64(n.cfg.QuotaBytes) && now.After(next) {
			runtime.GC()
			used = liveBytes()
			next = time.Now().Add(max(time.Second, collectShare*time.Since(now)))
		}
		n.memory.Store(used)
		if !n.replica.Sleep(quotaInterval) {
			return
		}
	}
}

func liveBytes() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

// checkQuota returns ErrNoSpace while the quota is used up.
func (n *Node) checkQuota() error {
	used, quota := n.memory.Load(), uint64(n.cfg.QuotaBytes)
	if quota == 0 || used <= quota {
		return nil
	}
	return &catalog.Error{
		Code: catalog.ErrNoSpace, Limit: quota, Size: used,
		Message: fmt.Sprintf("the node holds %d MiB in memory, above its quota of %d MiB: delete something, or give all nodes more memory; reads and deletions go on",
			used>>20, quota>>20),
	}
}

// ShortOfMemory reports whether the process uses more than 1.5 times its quota. Committed writes
// cannot cause that, but incoming requests and a restore can.
func (n *Node) ShortOfMemory() bool {
	quota := uint64(n.cfg.QuotaBytes)
	return quota > 0 && n.memory.Load() > quota+quota/2
}

// grows reports whether a command can make the state larger without a bound. Commands that
// tablet servers and clients need to keep working do not count.
func grows(st *catalog.State, cmd catalog.Command) bool {
	switch c := cmd.(type) {
	case catalog.CreateDatabase, catalog.AlterDatabase, catalog.CreateTable, catalog.AlterTable, catalog.CreatePartitions, catalog.ImportBatch, catalog.PutKV:
		return true
	case catalog.TxnKV:
		for _, op := range c.Ops {
			if !op.Delete {
				return true
			}
		}
	case catalog.AllocateIDs:
		_, known := st.Counter(c.Counter)
		return !known
	case catalog.RegisterServer:
		_, known := st.Server(c.ID)
		return !known
	}
	return false
}
