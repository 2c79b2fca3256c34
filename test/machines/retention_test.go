package machines

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/stavetest"
)

// Neither change expires a partition alone, so the one that comes second must ask for confirmation.
func TestRetention_ConcurrentChangesNeedConfirmation(t *testing.T) {
	for name, wrap := range map[string]func(catalog.AlterTable) catalog.Command{
		"commands":     func(c catalog.AlterTable) catalog.Command { return c },
		"transactions": func(c catalog.AlterTable) catalog.Command { return catalog.Txn{AlterTable: catalog.Some(c)} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{t: t, Cluster: stavetest.NewCluster(t, 3)}
				operator := c.Client()
				c.check(operator.CreateDatabase(t.Context(), "d"))
				c.check(operator.CreateTable(t.Context(), "d.t", client.TableSpec{
					Columns: []catalog.NewColumn{{Name: "dt", Type: "STRING"}}, PartitionKeys: []string{"dt"},
					Properties: map[string]string{catalog.PropAutoRetention: "-1"},
				}))
				c.check(operator.CreatePartition(t.Context(), "d.t", "19990101"))

				results := make(chan error)
				for key, value := range map[string]string{catalog.PropAutoRetention: "7", catalog.PropAutoEnabled: "true"} {
					alter := catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: key, Value: value}}}
					go func() {
						_, err := operator.Do(t.Context(), wrap(alter))
						results <- err
					}()
				}

				err := errors.Join(<-results, <-results)
				rejection, ok := errors.AsType[*catalog.Error](err)
				if !ok || rejection.Reason != catalog.ReasonExpiryNotConfirmed {
					t.Errorf("the changes returned %v, want a request for confirmation", err)
				}
			})
		})
	}
}
