package catalog

import "errors"

// AwaitsAck reports whether err is the ErrBusy that is returned to a client with too many
// unacknowledged results. The command is accepted once all earlier sequence numbers are
// acknowledged. Error.Current is the oldest unacknowledged sequence number.
func AwaitsAck(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == ErrBusy && e.Current != 0
}
