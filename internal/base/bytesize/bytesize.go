// Package bytesize parses and formats numbers of bytes. The state machine uses Parse, so its results must not depend
// on floating-point arithmetic or on the version of a library.
package bytesize

import (
	"errors"
	"math"
	"strconv"
	"strings"
)

var units = map[string]int64{
	"": 1, "b": 1,
	"kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12,
	"kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40,
}

var (
	errSyntax = errors.New("want a positive whole number and a unit, such as 512MiB or 2GB")
	errRange  = errors.New("want less than 2^63 bytes")
)

// Parse parses a positive whole number with an optional unit: B, KB to TB, or KiB to TiB. It ignores case.
func Parse(text string) (int64, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	name := strings.TrimLeft(text, "0123456789")
	unit, isUnit := units[strings.TrimSpace(name)]
	n, err := strconv.ParseInt(strings.TrimSuffix(text, name), 10, 64)

	switch {
	case errors.Is(err, strconv.ErrRange):
		return 0, errRange
	case err != nil, !isUnit, n == 0:
		return 0, errSyntax
	case n > math.MaxInt64/unit:
		return 0, errRange
	}
	return n * unit, nil
}

// Format returns a size with about three significant digits, such as "0 B", "1.5 KiB" or "640 MiB".
func Format(bytes int64) string {
	names := []string{"B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}
	value := float64(bytes)
	for math.Round(value) >= 1024 {
		value /= 1024
		names = names[1:]
	}

	if value >= 100 {
		value = math.Round(value)
	} else {
		value = math.Round(10*value) / 10
	}
	return strconv.FormatFloat(value, 'f', -1, 64) + " " + names[0]
}
