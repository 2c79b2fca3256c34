package call

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

func TestTrace_BlamesNoNodeBeforeFirstAttempt(t *testing.T) {
	var tr trace
	tr.record(errCongested)
	wantEqual(t, "errors of addresses", len(tr.AddressErrors), 0)

	tr.recordNoNode(connection.ErrNoNode)
	wantEqual(t, "last error", tr.Last.Error(), connection.ErrNoNode.Error())
}

func TestTrace_RestoreHidesEarlierResponse(t *testing.T) {
	tr := trace{newError: func(f *Failure) error { return (*testError)(f) }}
	tr.startAttempt(stubAddr)
	tr.record(errBusy)

	err := tr.fail(catalog.ErrRestored)
	wantError(t, "call", err, catalog.ErrRestored)
	wantEqual(t, "suggests a retry", errors.Is(err, catalog.ErrBusy), false)
}

func TestResultOf_KeepsDetailsOfRejection(t *testing.T) {
	rejection := catalog.Error{Code: catalog.ErrTooLarge, Limit: 7, Message: "too large"}
	got := resultOf(nil, &rejection).Rejection
	wantEqual(t, "limit", got.Limit, rejection.Limit)
}
