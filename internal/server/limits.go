package server

// Fixed limits on incoming messages. Configurable limits are in Config.
const (
	// headerBytes limits the size of the headers of a gRPC or HTTP request.
	headerBytes = 64 << 10
	// maxStreams limits the number of gRPC streams per connection. It also limits the number of
	// watches per connection, whether or not they share streams.
	maxStreams = 16_384
	// messageBytes limits the size of a gRPC message.
	messageBytes = 4 << 20
	// bodyBytes limits the size of an HTTP request body. Note that base64 makes binary values a
	// third larger in JSON.
	bodyBytes = 4 << 20
	// messageValues limits the number of messages nested in a gRPC message. An empty message takes
	// two bytes on the wire but about a hundred in memory. Any command that fits in a log entry is
	// below this limit.
	messageValues = 256 << 10
	// bodyValues limits the number of values in an HTTP body, for the same reason as messageValues.
	// The limit is higher because JSON fields also count as values. Each field takes at least eight
	// bytes, including its name.
	bodyValues = bodyBytes / 8
	// messageDepth limits the nesting of a gRPC message, because decoding is recursive.
	messageDepth = 100
	// bodyDepth limits the nesting depth of an HTTP body. It is lower than messageDepth because one
	// JSON object decodes to as many as three nested messages.
	bodyDepth = 32
)
