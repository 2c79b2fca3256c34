package tabletserver

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

// Fault is a condition of one server that lasts until it is cleared, even if the server restarts.
type Fault string

const (
	// HungDisk blocks every operation on a log.
	HungDisk Fault = "hung-disk"
	// FailingDisk makes every operation on a log fail.
	FailingDisk Fault = "failing-disk"
	// UnreadableRecord corrupts one of the next records that are read. Until the fault is cleared, only removing
	// that record repairs it.
	UnreadableRecord Fault = "unreadable-record"
	// InboundFirewall holds back the requests of other tablet servers, but not their responses. A cut link cannot
	// imitate that, because it stalls the connections of both hosts.
	InboundFirewall Fault = "inbound-firewall"
	// Trimming trims all logs as far as possible, every trimInterval.
	Trimming Fault = "trimming"
	// SlowCopy makes copying a leader's state take several times trimInterval.
	SlowCopy Fault = "slow-copy"
	// StalledDeletion blocks each deletion after it has removed the older half of the rows.
	StalledDeletion Fault = "stalled-deletion"
)

// recordChosen replaces UnreadableRecord once that has taken effect.
const recordChosen Fault = "record-chosen"

// Faults lists all faults.
var Faults = []Fault{HungDisk, FailingDisk, UnreadableRecord, InboundFirewall, Trimming, SlowCopy, StalledDeletion}

// Inject injects the fault into the server with the given Config.FaultDir. Removing the directory clears it.
func (f Fault) Inject(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, string(f)), nil, 0o644)
}

// EffectMessage returns what each run of a server logs when the fault first affects it.
func (f Fault) EffectMessage() string { return "fault took effect: " + string(f) }

// faultPoll is how often a blocked operation checks whether its fault was cleared.
const faultPoll = 100 * time.Millisecond

// injector applies the faults of one server.
type injector struct {
	dir      string
	log      *slog.Logger
	stopping <-chan struct{} // closed when blocked operations must fail, so that the server can exit
	reported sync.Map        // its keys are the faults that have taken effect
}

func (in *injector) path(f Fault) string { return filepath.Join(in.dir, string(f)) }

func (in *injector) isActive(f Fault) bool { return syscall.Access(in.path(f), syscall.F_OK) == nil }

func (in *injector) reportEffect(f Fault) {
	if _, isRepeated := in.reported.LoadOrStore(f, true); !isRepeated {
		in.log.Info(f.EffectMessage())
	}
}

// chooseRecord returns true once for each injection of UnreadableRecord.
func (in *injector) chooseRecord() bool {
	return syscall.Rename(in.path(UnreadableRecord), in.path(recordChosen)) == nil
}

// block waits while a fault is active.
func (in *injector) block(ctx context.Context, f Fault) error {
	for in.isActive(f) {
		in.reportEffect(f)
		select {
		case <-time.After(faultPoll):
		case <-in.stopping:
			return syscall.EINTR
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// accessDisk applies the disk faults to one operation.
func (in *injector) accessDisk() error {
	if in.isActive(FailingDisk) {
		in.reportEffect(FailingDisk)
		return syscall.EIO
	}
	return in.block(context.Background(), HungDisk)
}
