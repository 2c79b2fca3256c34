package zookeeper

import (
	"crypto/x509"
	"encoding/hex"
	"os"
	"strings"
	"testing"
)

func TestSubjectOf_MatchesJava(t *testing.T) {
	data, err := os.ReadFile("testdata/subjects.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(data)), "\n")[1:] {
		fields := strings.Split(line, "|")
		der, _ := hex.DecodeString(fields[0])
		if got, err := subjectOf(&x509.Certificate{RawSubject: der}); err != nil || got != fields[1] {
			t.Errorf("subjectOf(%x) = %q, %v; want %q", der, got, err, fields[1])
		}
	}
}
