package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// register registers a tablet server whose lease is never renewed.
func (c *cluster) register(id int, ttl time.Duration) {
	c.t.Helper()
	c.do("PUT", fmt.Sprint("/v1/servers/", id), object{
		"directory_id": fmt.Sprint("disk-", id), "listeners": []string{fmt.Sprintf("10.0.0.%d:9123", id)},
		"ttl_ms": ttl.Milliseconds(),
	}, nil)
}

// smallTable creates a table with 3 partitions of 4 buckets.
func (c *cluster) smallTable(path, replication string) {
	c.t.Helper()
	c.do("POST", "/v1/databases", object{"name": "shop", "if_not_exists": true}, nil)
	c.do("POST", "/v1/tables", object{
		"table": path, "partition_keys": []string{"dt"}, "bucket_keys": []string{"id"}, "buckets": 4,
		"columns": []object{
			{"name": "id", "type": "BIGINT"},
			{"name": "amount", "type": "DECIMAL(10,2)", "comment": "in euros"},
			{"name": "dt", "type": "STRING"},
		},
		"properties": object{"table.replication.factor": replication}, "custom_properties": object{"owner": "checkout"},
	}, nil)

	c.do("POST", "/v1/tables/"+path+"/partitions", object{"partitions": []object{{"dt": "a"}, {"dt": "b"}, {"dt": "c"}}},
		nil)
}

// awaitColor waits until the bars contain pixels with the color of a CSS variable, or until they
// contain none.
func (p *page) awaitColor(variable string, want bool) {
	p.t.Helper()
	testkit.Poller{Timeout: 30 * time.Second}.AwaitNoError(p.t, "the bars to be drawn", func() error {
		if got := evaluate(p, chromedp.Evaluate[bool](fmt.Sprintf(`(() => {
  const canvas = document.querySelector('.scroller canvas');
  canvas.style.color = 'var(%s)';
  const color = getComputedStyle(canvas).color.match(/\d+/g).map(Number);
  const { data } = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
  return data.some((_, i) => i %% 4 === 0 && color.every((v, k) => data[i + k] === v));
})()`, variable))); got != want {
			return fmt.Errorf("the bars have the color %s: %t, want %t", variable, got, want)
		}
		return nil
	})
}

// The loss of a tablet server is visible in every view, whether the view was open or is opened later.
func TestConsole_Outage(t *testing.T) {
	c := newCluster(t, 1, "")
	for id := 1; id <= 3; id++ {
		c.register(id, 10*time.Minute)
	}

	c.smallTable("shop.single", "1")
	c.smallTable("shop.triple", "3")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/table/shop.single")
	p.awaitText(".schema", "amount", "DECIMAL(10,2)", "in euros", "partition key", "table.replication.factor", "checkout")
	p.awaitColor("--epoch-0", true)
	p.awaitColor("--leaderless", false)

	c.register(3, time.Second)
	p.awaitText("#notice", "LEADERLESS_BUCKETS", "4 buckets cannot be read or written")
	p.awaitText(".legend", "4 leaderless buckets")
	p.awaitColor("--leaderless", true)
	p.click(".legend .leaderless")
	p.awaitText(".columns section", "leaderless\tnone", "healthy")
	p.resize(1280, 1040)
	p.screenshot("outage-table")
	p.phone("outage-table-phone")
	p.open("#/table/shop.triple")
	p.awaitText(".legend", "12 under-replicated buckets")
	p.awaitColor("--warn", true)
	p.screenshot("outage-under-replicated")

	p.open("#/cluster")
	p.awaitText(".verdict", "Unhealthy", "4 buckets cannot be read or written", "12 buckets with too few in-sync replicas",
		"1 tablet server with an expired lease")
	p.awaitText("#node.bad", "n1")

	p.screenshot("outage-cluster")

	c.do("POST", "/v1/servers:tag", object{"server_ids": []int{2}, "tag": "SERVER_TAG_TEMPORARY_OFFLINE"}, nil)
	p.open("#/servers")
	p.awaitText(".facts", "Live leases\n2 of 3", "Live but tagged offline\n1")
	p.awaitText(".unhealthy", "shop.single", "leaderless", "shop.triple", "under-replicated")
	p.screenshot("outage-servers")
	p.open("#/events")
	p.awaitText(".events", "tablet server 2: live → temporary-offline", "partition a of shop.triple created")
	p.screenshot("outage-events")

	p.open("#/table/shop.single")
	p.awaitText(".legend", "4 leaderless buckets")
	p.awaitColor("--epoch-0", true)
	p.awaitColor("--leaderless", true)
	c.register(3, 10*time.Minute)
	p.awaitColor("--leaderless", false)
}

// countBucketLists is a script that counts the requests for the buckets of a table.
const countBucketLists = `(() => {
  const real = fetch;
  window.bucketLists = 0;
  window.fetch = (url, options) => {
    if (url.pathname === '/v1/buckets' && url.searchParams.has('table')) window.bucketLists++;
    return real(url, options);
  };
  return true;
})()`

// A bucket has the same state as in 'stave bucket list', although the page does not list the buckets.
func TestConsole_BucketHealth(t *testing.T) {
	c := newCluster(t, 1, "")
	c.register(1, 10*time.Minute)
	c.register(2, 10*time.Minute)
	c.smallTable("shop.double", "2")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/table/shop.double")
	p.awaitText(".legend", "epoch 0")
	p.awaitColor("--epoch-0", true)
	c.register(2, time.Second)
	p.awaitText(".legend", "12 below-min-isr buckets") // computed from the watch
	p.open("#/servers")
	p.awaitText(".unhealthy", "below-min-isr")

	evaluate(p, chromedp.Evaluate[bool](countBucketLists))
	p.open("#/table/shop.double")
	p.awaitText(".legend", "12 below-min-isr buckets")
	p.awaitColor("--below-min-isr", true)
	p.awaitColor("--epoch-0", false)
	p.click(".legend .below-min-isr")
	p.awaitText(".columns section", "3\tbelow-min-isr")
	if n := evaluate(p, chromedp.Evaluate[int]("window.bucketLists")); n > 0 {
		t.Errorf("the page has listed the buckets %d times, want their health from the list of partitions", n)
	}
}

// failingOver makes the cluster status report a failover for as long as window.failover is set. A
// real one of this size would be over before the page could show it.
const failingOver = `(() => {
  const original = window.fetch;
  window.fetch = async (url, options) => {
    const response = await original(url, options);
    if (!window.failover || !String(url).includes('/v1/cluster?')) return response;
    const status = await response.json();
    return Response.json({ ...status, counts: { ...status.counts, failing_over_servers: '1' } });
  };
  return window.failover = true;
})()`

// During a failover, a bucket that has not been updated yet may still count the failed server.
func TestConsole_Failover(t *testing.T) {
	c := newCluster(t, 1, "")
	c.register(1, 10*time.Minute)
	c.smallTable("shop.single", "1")
	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/table/shop.single")
	p.awaitColor("--epoch-0", true)
	evaluate(p, chromedp.Evaluate[bool](failingOver))
	p.awaitText(".legend", "12 buckets of unknown health, failover in progress")
	p.awaitColor("--epoch-0", false)
	p.click(".legend .unknown")
	p.awaitText(".columns section", "0\tunknown")
	p.screenshot("outage-failover")
	evaluate(p, chromedp.Evaluate[bool]("window.failover = false"))
	p.awaitText(".columns section", "0\thealthy")
}

func TestConsole_PendingRescale(t *testing.T) {
	c := newCluster(t, 1, "")
	c.do("POST", "/v1/databases", object{"name": "shop"}, nil)
	c.do("POST", "/v1/tables", object{
		"table": "shop.lake", "partition_keys": []string{"dt"}, "bucket_keys": []string{"id"}, "buckets": 4,
		"columns":    []object{{"name": "id", "type": "BIGINT"}, {"name": "dt", "type": "STRING"}},
		"properties": object{"table.datalake.enabled": "true", "table.datalake.format": "paimon"},
	}, nil)

	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/table/shop.lake")
	p.awaitText(".facts", "New partitions get\n4 buckets")
	c.do("POST", "/v1/tables/shop.lake:rescale", object{"buckets": 8, "step": "RESCALE_STEP_PREPARE"}, nil)
	p.awaitText(".facts", "New partitions get\n4 buckets", "Pending rescale\nto 8 buckets")
	p.screenshot("pending-rescale")

	p.open("#/tables")
	p.awaitText("main", "rescale pending")
	p.open("#/cluster")
	p.awaitText(".verdict", "1 table (shop.lake) with a pending rescale")
}

// An open page follows its table through a drop and an undrop.
func TestConsole_DropAndUndrop(t *testing.T) {
	c := newCluster(t, 1, "")
	c.do("POST", "/v1/databases", object{"name": "shop"}, nil)
	c.do("POST", "/v1/tables", object{
		"table": "shop.users", "buckets": 4, "comment": "All who have signed up",
		"columns": []object{{"name": "id", "type": "BIGINT"}},
	}, nil)

	p := newPage(t, newBrowser(t), c.urls["n1"]+"/#/table/shop.users")
	p.awaitText("main", "All who have signed up", "Total buckets\n4")
	c.do("DELETE", "/v1/tables/shop.users", nil, nil)
	p.awaitText(".dropped", "Rows kept until", "stave undrop --id 0 shop.users")
	p.screenshot("dropped-table")

	c.do("POST", "/v1/dropped:undrop", object{"table": "shop.users"}, nil)
	p.awaitText(".facts", "Total buckets\n4")

	c.do("DELETE", "/v1/tables/shop.users", nil, nil)
	p.open("#/tables")
	p.awaitText("main", "There are no tables", "stave undrop --id 0 shop.users")
}

func TestConsole_StoppedNode(t *testing.T) {
	c := newCluster(t, 3, "")
	leader, follower := c.leader()
	p := newPage(t, newBrowser(t), c.urls[leader]+"/")
	p.awaitText(".verdict", "Healthy", "3 of 3 voters working")
	p.awaitText("#node.good", leader)

	c.nodes[follower].Kill()
	p.awaitText(".verdict", "Unhealthy", "2 of 3 voters working", "UNREACHABLE "+follower, "NO_REDUNDANCY")
	p.awaitText("#node.warn", leader)
	p.screenshot("stopped-node")
	p.phone("stopped-node-phone")

	p.open("#/tables")
	p.awaitText("#notice", "UNREACHABLE", follower)
}
