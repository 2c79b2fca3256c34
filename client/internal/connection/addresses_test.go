package connection

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestAddressBook_Best(t *testing.T) {
	for name, tc := range map[string]struct {
		endpoints, advertised, failures []string
		want                            string
	}{
		"an endpoint before a member": {
			endpoints: []string{"a:1", "b:1"}, advertised: []string{"a:1", "b:1", "c:1"}, failures: []string{"a:1"},
			want: "b:1",
		},
		"a member before a failed endpoint": {
			endpoints: []string{"a:1", "b:1"}, advertised: []string{"a:1", "b:1", "c:1"}, failures: []string{"a:1", "b:1"},
			want: "c:1",
		},
		"a load balancer again": {
			endpoints: []string{"lb:1"}, advertised: []string{"a:1", "b:1"}, failures: []string{"lb:1"},
			want: "lb:1",
		},
		"an earlier route through a firewall": {
			endpoints: []string{"x:1", "y:1"}, advertised: []string{"a:1", "b:1"}, failures: []string{"x:1", "y:1"},
			want: "x:1",
		},
		"not the node that has just failed, even if the member list lacks it": {
			endpoints: []string{"a:1", "new:1"}, advertised: []string{"a:1"}, failures: []string{"a:1", "new:1"},
			want: "a:1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				book := newAddressBook(testkit.Must(ParseEndpoints(tc.endpoints))(t))
				for _, addr := range tc.advertised {
					book.members = append(book.members, member{node: addr, addr: addr})
				}
				book.rebuild()
				for _, addr := range tc.failures {
					book.recordLeft(addr)
					time.Sleep(time.Second)
				}

				wantEqual(t, "next address", book.best(func(*peer) bool { return true }).addr, tc.want)
			})
		})
	}
}

func TestAddressBook_SharedAddressNamesNoNode(t *testing.T) {
	book := addressBook{members: []member{{"n1", "lb:1"}, {"n2", "lb:1"}, {"n3", "c:1"}}}
	wantEqual(t, "node at a shared address", book.advertiser("lb:1"), "")
	wantEqual(t, "node at its own address", book.advertiser("c:1"), "n3")
}
