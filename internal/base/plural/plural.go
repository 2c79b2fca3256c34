// Package plural formats counts for messages.
package plural

import "fmt"

type integer interface {
	~int | ~int32 | ~int64 | ~uint32 | ~uint64
}

// Count returns a number with its noun, such as "1 bucket" or "2 buckets". The noun must have a regular plural.
func Count[N integer](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
