package certs_test

import (
	"testing"
	"time"
)

func TestCredentials_RefreshKeepsValidCertificate(t *testing.T) {
	ca := newCA(t)
	c := node(t, ca, "n1")
	expiry := c.Expiry()
	ca.Overwrite = true
	ca.ValidFor = -time.Minute
	node(t, ca, "n1")
	if changed, err := c.Refresh(); changed || err == nil || !c.Expiry().Equal(expiry) || c.Problem() == "" {
		t.Errorf("Refresh() = %v, %v with expiry %s and problem %q; want no change, an error, the old expiry and a problem",
			changed, err, c.Expiry(), c.Problem())
	}
}
