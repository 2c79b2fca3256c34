package routing

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// String formats the request as "table.partition.bucket.count", for example "3.7.0.4". The
// partition is "-" for an unpartitioned table. The result needs no escaping in a URL or HTTP
// header, and can be parsed with ParseRequest.
func (r Request) String() string {
	partition := "-"
	if r.Bucket.Partition != NoPartition {
		partition = strconv.FormatUint(uint64(r.Bucket.Partition), 10)
	}
	return fmt.Sprintf("%d.%s.%d.%d", r.Bucket.Table, partition, r.Bucket.Bucket, r.Count)
}

// ParseRequest parses the result of Request.String. Its error wraps catalog.ErrInvalidArgument.
func ParseRequest(text string) (Request, error) {
	fields := strings.SplitN(text, ".", 4)
	if len(fields) != 4 {
		return Request{}, malformedRequestError(text)
	}

	table, errTable := strconv.ParseUint(fields[0], 10, 64)
	partition := uint64(NoPartition)
	var errPartition error
	if fields[1] != "-" {
		partition, errPartition = strconv.ParseUint(fields[1], 10, 64)
	}
	bucket, errBucket := strconv.ParseUint(fields[2], 10, 31)
	count, errCount := strconv.ParseUint(fields[3], 10, 31)
	if errors.Join(errTable, errPartition, errBucket, errCount) != nil {
		return Request{}, malformedRequestError(text)
	}

	b := TableBucket{Table: catalog.TableID(table), Partition: catalog.PartitionID(partition), Bucket: int32(bucket)}
	return Request{Bucket: b, Count: int32(count)}, nil
}

func malformedRequestError(text string) error {
	return &catalog.Error{
		Code:    catalog.ErrInvalidArgument,
		Message: fmt.Sprintf("routing request is %.80q, want table.partition.bucket.count", text),
	}
}

// FormatError formats an error as "CODE: message", so that a client can decode it with ParseError.
// The code is the catalog.Code that err wraps, or UNKNOWN_SERVER_ERROR if there is none. err must
// not be nil.
func FormatError(err error) string {
	code, ok := errors.AsType[catalog.Code](err)
	if !ok {
		code = catalog.ErrUnknownServerError
	}
	text := err.Error()
	if name, _, _ := strings.Cut(text, ": "); name == code.String() {
		return text
	}
	return code.String() + ": " + text
}

// ParseError parses a string produced by FormatError, and returns a *catalog.Error with the same
// code and message. It ignores surrounding white space, such as the newline that http.Error adds.
// For any other text, such as the error page of a proxy, it returns an error that has no code. It
// never returns nil.
func ParseError(text string) error {
	text = strings.TrimSpace(text)
	name, message, _ := strings.Cut(text, ": ")
	for _, code := range catalog.Codes() {
		if code != catalog.Done && code.String() == name {
			return &catalog.Error{Code: code, Message: message}
		}
	}
	return fmt.Errorf("routing: error response without a code: %.200q", text)
}
