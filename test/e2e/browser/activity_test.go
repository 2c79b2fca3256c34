package browser

import (
	"testing"

	"github.com/chromedp/chromedp"
)

// An election appears once, at the time it happened, even if an isolated member counts it later
// and a restarted member counts it again or misses it.
func TestElectionsAreCountedOnce(t *testing.T) {
	c := newCluster(t, 3, "")
	leader, _ := c.leader()
	p := newPage(t, newBrowser(t), c.urls[leader])
	p.awaitText("#node", leader)
	evaluate(p, chromedp.Evaluate[bool](`import('./console/cluster.js').then(({ lastHour }) => {
		const members = [[1, 0, 1, 0], [1, 0, 0, 1], [1, 1, 0], [0, 0]]
			.map((elections) => ({ end_time_ms: '40', elections }));
		const { values } = lastHour({ interval_ms: 10, members }, 'elections', false);
		document.body.append(Object.assign(document.createElement('p'), { id: 'merged', textContent: values }));
	}), true`))
	p.awaitText("#merged", "1,0,1,0")
}
