package zookeeper_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestAudit_RecordsTenFailuresPerSecond(t *testing.T) {
	inSecured(t, true, func(s *secured) {
		for range 2 {
			for range 30 {
				s.connect("n1").want(authRequired, create("/a"))
			}
			equal(t, "audited failures", len(s.records()), 10)
			s.as("app")
			equal(t, "audit records", s.records(), []string{"[sasl:app] authenticate : OK"})
			time.Sleep(time.Second)
		}
	})
}

func TestAudit_RecordsACLChangeOfClosedConnection(t *testing.T) {
	inSecured(t, false, func(s *secured) {
		observer := s.connect("n1")
		for i := range 20 { // more than the limit for failures
			path := fmt.Sprint("/", i)
			observer.must(create(path))
			z := s.as("app")
			z.send(zk.SetACL(path, zk.Any, zk.ACL{Permissions: 31, Scheme: "auth"}))
			z.Close()
		}

		time.Sleep(time.Second)
		records := s.records()
		for i := range 20 {
			f, err := observer.Do(zk.GetData(fmt.Sprint("/", i), false))
			if err != nil {
				t.Fatal(err)
			}
			prefix := fmt.Sprintf("[sasl:app] setACL /%d: ", i)
			audited := slices.ContainsFunc(records, func(r string) bool { return strings.HasPrefix(r, prefix) })
			if f.Code == zk.NoAuth && !audited {
				t.Errorf("the ACL of /%d changed without an audit record", i)
			}
		}
	})
}

// Any password yields a digest identity, so these identities must neither fill the log nor hide others.
func TestAudit_LimitsDigestIdentities(t *testing.T) {
	inSecured(t, true, func(s *secured) {
		z := s.connect("n1")
		for i := range 20 {
			z.must(zk.Auth("digest", fmt.Sprint(i, strings.Repeat("x", 900), ":password")))
		}

		equal(t, "records of a client that is not admitted", len(s.records()), 0)
		z.login(0, "app", "APP")
		if r := s.records()[0]; len(r) > 600 || !strings.HasPrefix(r, "[sasl:app digest:0x") {
			t.Errorf("the record is %.40q with %d bytes, want a short one that starts with sasl:app", r, len(r))
		}

		query := s.Server("n1").Node().Monitor().QueryConnections()
		listed := query.Find(t.Context(), []catalog.ClientID{catalog.ClientID(z.Session.ID)})
		if ids := listed[0].Identities; !strings.HasPrefix(ids, "sasl:app digest:0x") {
			t.Errorf("the session's identities are %.40q, want sasl:app first", ids)
		}
	})
}
