package machine

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestWriteError_AsksForRetryOnlyIfThatCanHelp(t *testing.T) {
	for code, want := range map[catalog.Code]int{
		catalog.ErrInvalidArgument:    http.StatusBadRequest,
		catalog.ErrAuthorization:      http.StatusForbidden,
		catalog.ErrTableNotExist:      http.StatusNotFound,
		catalog.ErrLeaderNotAvailable: http.StatusServiceUnavailable,
	} {
		w := httptest.NewRecorder()
		WriteError(w, fmt.Errorf("append: %w", code))
		if w.Code != want {
			t.Errorf("%v has status %d, want %d", code, w.Code, want)
		}
	}
}
