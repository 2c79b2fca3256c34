package browser

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// reportSizes sends the sizes of a table's buckets as server 1, which must lead all of them. The sizes are indexed by
// partition name and bucket, and missing ones are not reported.
func (c *cluster) reportSizes(path string, sequence int, sizes map[string][]int64) {
	c.t.Helper()
	var servers struct {
		Servers []struct {
			Incarnation string `json:"incarnation"`
		}
	}
	c.do("GET", "/v1/servers", nil, &servers)

	var list struct {
		Buckets []struct {
			TableID     string  `json:"table_id"`
			PartitionID *string `json:"partition_id"`
			Partition   string
			Bucket      int
			State       struct {
				LeaderEpoch int `json:"leader_epoch"`
			}
		}
	}
	c.do("GET", "/v1/buckets?table="+path, nil, &list)

	var report []object
	for _, b := range list.Buckets {
		if b.Bucket < len(sizes[b.Partition]) {
			report = append(report, object{
				"table_id": b.TableID, "partition_id": b.PartitionID, "bucket": b.Bucket, "leader_epoch": b.State.LeaderEpoch,
				"bytes": strconv.FormatInt(sizes[b.Partition][b.Bucket], 10),
			})
		}
	}

	lease := object{"server_id": 1, "incarnation": servers.Servers[0].Incarnation}
	c.do(
		"POST",
		"/v1/servers:keepalive",
		object{"leases": []object{lease}, "sizes": report, "size_sequence": sequence},
		nil,
	)
}

// cellOpacity is a script that returns the lowest and highest opacity, in percent, within one cell of a chart that has
// four buckets in each bar.
const cellOpacity = `((bar, bucket) => {
  const pen = document.querySelector('.scroller canvas').getContext('2d');
  const { data } = pen.getImageData(200 * bar + 20, 22 + 58 * (3 - bucket) + 20, 20, 20);
  const percents = data.filter((_, i) => i %% 4 === 3).map((alpha) => Math.round(alpha / 2.55));
  return Math.min(...percents) + '-' + Math.max(...percents);
})(%d, %d)`

func (p *page) awaitOpacity(bar, bucket int, want string) {
	p.t.Helper()
	testkit.AwaitState(
		p.t,
		fmt.Sprintf("the opacity %s in bucket %d of bar %d", want, bucket, bar),
		func() (bool, string) {
			got := evaluate(p, chromedp.Evaluate[string](fmt.Sprintf(cellOpacity, bar, bucket)))
			return got == want, got
		},
	)
}

func TestConsole_Sizes(t *testing.T) {
	const mib = 1 << 20
	c := newCluster(t, 1, "")
	c.register(1, 10*time.Minute)
	c.smallTable("shop.events", "1")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/table/shop.events")
	p.awaitText(".facts", "Size\nunknown")
	p.awaitOpacity(0, 0, "100-100")

	// Without a target, the largest bucket has the full color.
	c.reportSizes(
		"shop.events",
		1,
		map[string][]int64{"a": {mib, 2 * mib, 3 * mib, 4 * mib}, "b": {0, 0, 0, 40 * mib}, "c": {0}},
	)
	p.awaitText(".facts", "50 MiB and 3 buckets of unknown size")
	p.awaitText(".shades", "unknown", "empty", "≤ 10 MiB", "≤ 40 MiB")
	p.awaitOpacity(0, 3, "30-30")
	p.awaitOpacity(1, 3, "100-100")
	p.awaitOpacity(2, 0, "0-0")   // empty
	p.awaitOpacity(2, 1, "0-100") // hatched

	stave(t, "table", "alter", "shop.events", "--target-bucket-size", "2MiB", "--endpoints", c.api["n1"])
	p.awaitText(".shades", "≤ 2 MiB (target)", "> 4 MiB")
	p.awaitText(".review", "shop.events keeps 4 buckets", "more buckets will not help a hot key")
	p.awaitOpacity(0, 1, "50-50")
	p.awaitOpacity(0, 3, "100-100")

	p.run(chromedp.Focus(chromedp.CSS(".scroller canvas")), chromedp.KeyEvent(kb.Home))
	p.awaitText(".columns section", "Size: 10 MiB", "3 MiB")
	c.reportSizes("shop.events", 2, map[string][]int64{"a": {2 * mib}})
	p.awaitText(".columns section", "Size: 11 MiB")

	top := evaluate(
		p,
		chromedp.Evaluate[float64]("document.querySelector('.scroller canvas').getBoundingClientRect().top"),
	)
	p.run(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, 100, top+50))
	p.awaitText(".tip", "size: 11 MiB", "bucket size: 4 MiB (200% of the target)")
	p.screenshot("sizes")
	p.phone("sizes-phone")

	c.do(
		"POST",
		"/v1/tables",
		object{"table": "shop.flat", "columns": []object{{"name": "id", "type": "INT"}}, "buckets": 4},
		nil,
	)
	c.reportSizes("shop.flat", 3, map[string][]int64{"": {mib, 2 * mib}})
	p.open("#/table/shop.flat")
	p.awaitText(".facts", "3 MiB and 2 buckets of unknown size")
	p.awaitOpacity(0, 0, "50-50")
	p.awaitOpacity(0, 2, "0-100")
}
