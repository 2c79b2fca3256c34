package gateway

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// serveStop serves /stopz, which is CheckStop for probes: it needs no credentials, and its status is the result.
func (g *gateway) serveStop(w http.ResponseWriter, r *http.Request) {
	req, err := parseStopQuery(r.URL.Query())
	if err != nil {
		writeText(w, http.StatusBadRequest, err.Error())
		return
	}

	verdict, err := g.handlers.DecideStop(r.Context(), req)
	if errors.Is(err, catalog.ErrInvalidArgument) {
		writeText(w, http.StatusBadRequest, err.Error())
		return
	}

	status := http.StatusOK
	lines := []string{"ok"}
	switch {
	case err != nil:
		status = http.StatusServiceUnavailable
		lines = []string{"unknown", err.Error()}
	case !verdict.GetSafe():
		status = http.StatusServiceUnavailable
		lines = append([]string{"not yet"}, verdict.GetReasons()...)
	}
	for _, warning := range verdict.GetWarnings() {
		lines = append(lines, "warning: "+warning)
	}

	if g.node.TLS() != nil && len(lines) > 1 { // the caller is not authenticated
		lines = []string{lines[0] + "; run 'stave can-stop' for details"}
	}
	writeText(w, status, strings.Join(lines, "\n"))
}

// parseStopQuery rejects unknown parameters, because a misspelled one would leave a part of the machine unchecked.
func parseStopQuery(query url.Values) (*pb.CheckStopRequest, error) {
	req := &pb.CheckStopRequest{}
	for name, values := range query {
		if len(values) > 1 {
			return nil, fmt.Errorf("parameter %.64q is repeated; a machine has one node and one tablet server", name)
		}

		switch name {
		case "node_id":
			req.NodeId = values[0]
		case "server_id":
			id, err := strconv.ParseInt(values[0], 10, 32)
			if err != nil {
				return nil, fmt.Errorf("server_id is %.64q, must be a number", values[0])
			}
			req.ServerId = new(int32(id))
		default:
			return nil, fmt.Errorf("unknown parameter %.64q, must be \"node_id\" or \"server_id\"", name)
		}
	}
	return req, nil
}
