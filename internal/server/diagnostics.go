package server

import (
	"context"
	"errors"
	"io"
	"runtime/debug"
	"runtime/pprof"
	"strings"

	"github.com/prometheus/common/expfmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Diagnostics implements pb.ClusterServer. If one file cannot be generated, the response contains
// an error instead of that file's text. The other files are still included.
func (s *service) Diagnostics(ctx context.Context, _ *pb.DiagnosticsRequest) (*pb.DiagnosticsResponse, error) {
	out := &pb.DiagnosticsResponse{Header: s.header(s.node.State()), NodeId: s.id}
	for _, part := range []struct {
		name  string
		write func(context.Context, io.Writer) error
	}{
		{"status.json", s.writeStatus},
		{"activity.json", s.writeActivity},
		{"metrics.txt", s.writeMetrics},
		{"goroutines.txt", writeGoroutines},
		{"build.txt", writeBuild},
		{"log.txt", s.writeLog},
	} {
		var text strings.Builder
		file := &pb.DiagnosticFile{Name: part.name}
		if err := part.write(ctx, &text); err != nil {
			file.Error = strings.ToValidUTF8(err.Error(), "\ufffd")
		} else {
			file.Text = strings.ToValidUTF8(text.String(), "\ufffd")
		}
		out.Files = append(out.Files, file)
	}
	return out, nil
}

// writeStatus writes the output of 'stave cluster status -o json' for this node.
func (s *service) writeStatus(ctx context.Context, w io.Writer) error {
	st, err := s.Status(ctx, &pb.StatusRequest{QueryMembers: true})
	if err != nil {
		return err
	}
	return wire.WriteJSON(w, st)
}

func (s *service) writeActivity(ctx context.Context, w io.Writer) error {
	a, err := s.Activity(ctx, &pb.ActivityRequest{})
	if err != nil {
		return err
	}
	return wire.WriteJSON(w, a)
}

func (s *Server) writeMetrics(_ context.Context, w io.Writer) error {
	if s.cfg.Gatherer == nil {
		return errors.New("metrics are not enabled on this node")
	}

	families, err := s.cfg.Gatherer.Gather()
	if err != nil && len(families) == 0 {
		return err
	}

	for _, f := range families {
		if _, err := expfmt.MetricFamilyToText(w, f); err != nil {
			return err
		}
	}
	return nil
}

// writeGoroutines writes each distinct stack once, with its goroutine count. It does not list
// goroutines individually, because collecting that profile stops the world.
func writeGoroutines(_ context.Context, w io.Writer) error {
	return pprof.Lookup("goroutine").WriteTo(w, 1)
}

func writeBuild(_ context.Context, w io.Writer) error {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return errors.New("the binary was built without module support")
	}
	_, err := io.WriteString(w, info.String())
	return err
}

func (s *Server) writeLog(_ context.Context, w io.Writer) error {
	if s.cfg.RecentLog == nil {
		return errors.New("recent log lines are not retained on this node")
	}
	_, err := io.WriteString(w, s.cfg.RecentLog())
	return err
}
