package rpc

// Fixed limits on incoming messages. Configurable limits are in Config.
const (
	// HeaderBytes limits the size of the headers of a gRPC or HTTP request.
	HeaderBytes = 64 << 10
	// maxWatches limits the number of watches per connection.
	maxWatches = 16_384
	// maxStreams limits the number of gRPC streams per connection. A client waits at this limit, so it must
	// leave room for other calls when the watches are at theirs.
	maxStreams = 2 * maxWatches
	// messageBytes limits the size of a gRPC message.
	messageBytes = 4 << 20
	// messageValues limits the number of messages nested in a gRPC message. An empty message takes
	// two bytes on the wire but about a hundred in memory. Any command that fits in a log entry is
	// below this limit.
	messageValues = 256 << 10
	// messageDepth limits the nesting of a gRPC message, because decoding is recursive.
	messageDepth = 100
)
