package cluster

import (
	"context"
	"fmt"
	"net"
	"net/http"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/stavedb/stave/catalog"
)

// scraper gets the status of unmodified binaries from their metrics.
type scraper struct {
	client *http.Client
	scheme string
}

func newScraper(cfg Config, dial func(context.Context, string) (net.Conn, error)) (*scraper, error) {
	t := &http.Transport{
		DialContext:        func(ctx context.Context, _, addr string) (net.Conn, error) { return dial(ctx, addr) },
		DisableCompression: true,
	}
	s := &scraper{client: &http.Client{Transport: t}, scheme: "http"}
	cert, err := cfg.credentials(ClientHost)
	if cert != nil {
		t.TLSClientConfig = cert.Client()
		s.scheme = "https"
	}
	return s, err
}

func (s *scraper) status(ctx context.Context, id, addr string) (Status, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.scheme+"://"+addr+"/metrics", nil)
	if err != nil {
		return Status{}, err
	}

	resp, err := s.client.Do(req)
	if err != nil {
		return Status{}, err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return Status{}, fmt.Errorf("get the metrics of %s: %s", id, resp.Status)
	}

	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(resp.Body)
	if err != nil {
		return Status{}, fmt.Errorf("parse the metrics of %s: %w", id, err)
	}
	if families["stave_raft_term"] == nil {
		return Status{}, fmt.Errorf("%s is not open yet", id)
	}

	value := func(name string) (sum int64) {
		for _, m := range families[name].GetMetric() {
			sum += int64(m.GetGauge().GetValue() + m.GetCounter().GetValue())
		}
		return sum
	}

	st := Status{
		ID: id, Role: "follower", Term: uint64(value("stave_raft_term")),
		Revision:   catalog.Revision(value("stave_catalog_revision")),
		Installed:  value("stave_raft_snapshots_installed_total"),
		Goroutines: int(value("go_goroutines")), Files: int(value("process_open_fds")),
	}
	if value("stave_raft_leading") == 1 {
		st.Role = "leader"
	}
	return st, nil
}
