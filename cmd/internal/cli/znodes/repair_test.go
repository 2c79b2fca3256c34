package znodes

import (
	"strings"
	"testing"
)

func TestParseACL_SplitsAtCommasBetweenEntries(t *testing.T) {
	acl, err := parseACL([]string{"sasl:app:cdrwa,x509:O=a,CN=b:r,ip:::1:", "world:anyone:r"})
	var got []string
	for _, e := range acl {
		got = append(got, e.GetScheme()+" "+e.GetId())
	}
	if want := "sasl app|x509 O=a,CN=b|ip ::1|world anyone"; err != nil || strings.Join(got, "|") != want {
		t.Errorf("parseACL returned %q and %v, want %q", got, err, want)
	}
	if _, err := parseACL([]string{"digest:bob:hunter2:r"}); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("a password instead of a digest gives the error %v", err)
	}
}
