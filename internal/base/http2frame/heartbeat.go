package http2frame

import (
	"time"

	"golang.org/x/net/http2"
)

const (
	// Heartbeat is the type of the empty frame with which a slow node shows that it is alive. The type is unassigned,
	// so every HTTP/2 peer discards the frame (RFC 9113, section 5.5). The assigned types are answered or limited:
	// Envoy, for example, closes a connection after 5 + 2 × (streams + 10 × DATA frames) window updates.
	Heartbeat http2.FrameType = 0xf5
	// FlagBreak announces that the node sends no further heartbeat for BreakLength.
	FlagBreak http2.Flags = 0x1
	// BreakLength is shorter than the 10 s after which a gRPC client sends a ping, which costs more than a heartbeat.
	BreakLength = 8 * time.Second
)

// AnnouncesBreak reports whether the frame is a heartbeat with FlagBreak.
func (h Header) AnnouncesBreak() bool { return h.Type == Heartbeat && h.Flags.Has(FlagBreak) }
