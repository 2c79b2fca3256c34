package wire

import pb "github.com/stavedb/stave/api/stave/v1"

// Mutates reports whether a request may change the cluster. If such a request was sent and its
// response is lost, the outcome is unknown. Mutates returns true unless the request is known to be
// read-only.
func Mutates(req any) bool {
	switch r := req.(type) {
	case *pb.RouteRequest:
		return r.GetCreatePartitions()
	case *pb.RoutePartitionRequest:
		return r.GetCreate()
	case *pb.EnsureLayoutRequest:
		return true
	case *pb.SnapshotRestoreRequest:
		return r.GetLast()
	case interface{ GetConsistency() *pb.Consistency }, *pb.ReadsRequest, *pb.ActivityRequest, *pb.DiagnosticsRequest,
		*pb.CheckStopRequest, *pb.WatchRequest, *pb.FeedRequest:
		return false
	}
	return true
}
