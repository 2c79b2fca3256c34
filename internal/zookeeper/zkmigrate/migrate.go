package zkmigrate

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

// MigrateOptions configure Migrate.
type MigrateOptions struct {
	CheckOptions
	Goal cutover.Goal
	// From lists the addresses that ZooKeeper's clients use. The default is that of the recorded migration.
	From []string
	// ConnectTimeout limits the time to open a session in ZooKeeper.
	ConnectTimeout time.Duration
	// Once ends cutover.GoalMirror as soon as Stave has caught up.
	Once bool
	// Confirm is called with a description before a cut-over changes anything, and can decline by returning an error.
	Confirm func(description string) error
	// Manual makes the operator stop ZooKeeper even if a fence could.
	Manual bool
	// AssumeStopped and AssumeRestored are the operator's statements; see cutover.Situation.
	AssumeStopped, AssumeRestored bool
	// SessionWait is how long a cut-over waits for the clients to resume their sessions.
	SessionWait time.Duration
	// Log prints a line of progress or a warning. It is required, and is called concurrently.
	Log func(format string, args ...any)

	// patience is how long a failure counts as transient. The default is silenceLimit.
	patience time.Duration
	// dial, if set, replaces TCP for the probes and the observer, so that tests can run in virtual time.
	dial func(ctx context.Context, addr string) (net.Conn, error)
}

// migration is the state of one command. Each step of package cutover is a method.
type migration struct {
	*replica
	observation
	options MigrateOptions
	names   *dnscache.Cache
	// sessionTasks are the requests to ZooKeeper that can outlive withSession.
	sessionTasks sync.WaitGroup

	// tasks has the observer and the mirror. They and all writes to Stave use commandCtx, so that a failed attempt to
	// fence cancels none of them.
	tasks      *taskGroup
	commandCtx context.Context
	// stopObserver is nil until the observer has been started.
	stopObserver context.CancelFunc
	// compared is nil until the mirror has been started, and is closed when it has read what Stave has. Flushing is not
	// allowed before that.
	compared chan struct{}

	// The remaining fields belong to the goroutine that runs the steps.
	isConfirmed, hasMirrored, hasRestoredSource bool
	// watch is nil unless this command has recorded cutover.PhaseStopped.
	watch *watch
	// waitingSince is the start of the current run of cutover.StepWait, or zero.
	waitingSince time.Time
	// instruction is the latest line that instruct has logged.
	instruction string
	// arrivals is nil unless this command has let Stave serve, or has reported the sessions.
	arrivals *arrivals
}

// Migrate works toward o.Goal. It can be interrupted at any point, and continues from the phase that Stave has recorded.
// A mirror runs until ctx is done, unless o.Once is set.
func Migrate(ctx context.Context, to *Stave, o MigrateOptions) (*Summary, error) {
	m, err := loadMigration(ctx, to, o)
	if err != nil {
		return nil, err
	}
	defer m.names.Close()
	defer m.sessionTasks.Wait()

	err = withTasks(ctx, func(ctx context.Context, tasks *taskGroup) error {
		m.commandCtx = ctx
		m.tasks = tasks
		return m.run(ctx)
	})
	if err != nil {
		if ctx.Err() != nil { // the error of the interrupted call is irrelevant
			err = context.Cause(ctx)
		}
		isExplained := errors.Is(err, errTakenOver) || errors.As(err, new(*impasse))
		if m.phase().IsInterrupted() && !isExplained {
			m.Log("ZooKeeper may be out of service: run this command again, with --cut-over or with --abort")
		}
		return nil, err
	}

	summary, err := to.readSummary(ctx)
	if err == nil && m.arrivals != nil {
		summary.Resumed = m.arrivals.result
	}
	return summary, err
}

// loadMigration reads what earlier commands have recorded in Stave.
func loadMigration(ctx context.Context, to *Stave, o MigrateOptions) (*migration, error) {
	r := newReplica(to, o.Log)
	if _, err := r.load(ctx); err != nil {
		return nil, err
	}

	o.patience = cmp.Or(o.patience, silenceLimit)
	o.From = slices.Sorted(slices.Values(zk.FormatServers(o.From)))
	if len(o.From) == 0 {
		o.From = r.record.From
	}

	phase := r.record.Phase
	isSameSource := len(o.From) > 0 && slices.Equal(o.From, r.record.From)
	copiesSource := o.Goal == cutover.GoalMirror || o.Goal == cutover.GoalCutOver
	switch {
	case len(o.From) == 0 && copiesSource:
		return nil, rejectf(catalog.ErrInvalidArgument, "--from is required: list the addresses that ZooKeeper's clients use")
	case o.AssumeStopped && phase != cutover.PhaseStopped && !phase.IsFinished() && !r.hasStoppedCopy():
		return nil, rejectf(catalog.ErrInvalidArgument, "--assume-stopped only applies once Stave has had every "+
			"transaction, but the phase is %q; omit it until the command asks for it", cmp.Or(phase, "none"))
	case isSameSource:
	case phase.IsFinished() && copiesSource:
		r.record = cutover.Record{} // the claim fails unless Stave is empty
	case phase.IsFinished() && len(r.record.From) == 0:
		return nil, rejectf(catalog.ErrInvalidArgument, "the znodes come from 'import' or 'copy', and not from a migration; "+
			"to return to ZooKeeper, use 'stave zookeeper export'")
	case phase.IsFinished() || phase.IsInterrupted():
		return nil, rejectf(catalog.ErrInvalidArgument, "--from is %s, but the cut-over has used %s",
			strings.Join(o.From, ","), strings.Join(r.record.From, ","))
	}

	m := &migration{replica: r, options: o, commandCtx: ctx}
	var err error
	m.ensemble, err = parseEnsemble(r.record.Config, r.record.Host)
	if err != nil {
		return nil, err
	}

	if o.dial != nil {
		m.names = dnscache.New(net.DefaultResolver.LookupHost, o.dial)
	} else {
		m.names = newNames(net.DefaultResolver.LookupHost)
	}
	return m, nil
}

// run executes steps until the goal is reached or the operator has to act.
func (m *migration) run(ctx context.Context) error {
	steps := map[cutover.Step]func(context.Context) error{
		cutover.StepMirror:         m.mirror,
		cutover.StepBeginCutOver:   m.beginCutOver,
		cutover.StepFence:          m.fence,
		cutover.StepBlock:          m.block,
		cutover.StepAwaitShutdown:  m.awaitShutdown,
		cutover.StepDistrust:       m.distrust,
		cutover.StepTrust:          m.trust,
		cutover.StepServe:          m.serve,
		cutover.StepReportSessions: m.reportSessions,
		cutover.StepDecommission:   m.decommission,
		cutover.StepRevoke:         m.revoke,
		cutover.StepRestoreSource:  m.restoreSource,
		cutover.StepEmpty:          m.empty,
		cutover.StepReopen:         m.reopen,
		cutover.StepForget:         m.forget,
	}

	for {
		situation, probes, err := m.observeSituation(ctx)
		if err != nil {
			return err
		}

		step := cutover.Next(situation)
		execute, isAction := steps[step]
		switch {
		case step == cutover.StepDone:
			return m.conclude(ctx)
		case step == cutover.StepWait:
			err = m.wait(ctx, probes)
		case isAction:
			m.waitingSince = time.Time{}
			err = execute(ctx)
		default:
			return m.explainImpasse(step, probes)
		}
		if err != nil {
			return err
		}
	}
}

func (m *migration) observeSituation(ctx context.Context) (cutover.Situation, sourceProbes, error) {
	o := m.options
	s := cutover.Situation{
		Goal: o.Goal, Phase: m.phase(), IsManual: m.isManual(), HasMirrored: m.hasMirrored,
		HasReportedSessions: m.arrivals != nil && m.arrivals.isReported, HasStoppedCopy: m.hasStoppedCopy(),
		IsOverdue:     !m.waitingSince.IsZero() && time.Since(m.waitingSince) > o.patience,
		AssumeStopped: o.AssumeStopped, AssumeRestored: o.AssumeRestored,
		IsFromFiles: len(m.currentRecord().From) == 0, HasRestoredSource: m.hasRestoredSource,
	}
	if !s.NeedsProbes() {
		return s, sourceProbes{}, nil
	}

	probes := m.probeSource(ctx)
	if s.Phase.IsFinished() { // after the probes, because an abort closes Stave before ZooKeeper gets a leader
		if err := m.observeStave(ctx, &s); err != nil {
			return s, sourceProbes{}, err
		}
	}

	s.Leader = probes.leader
	s.Majority = probes.majority
	s.Servers = probes.servers
	s.Witness = m.witness(probes)
	return s, probes, context.Cause(ctx)
}

func (m *migration) observeStave(ctx context.Context, s *cutover.Situation) error {
	return m.retry(ctx, func() error {
		im, err := m.stave.readImportState(ctx)
		if err != nil {
			return err
		}
		summary, err := m.stave.readSummary(ctx)
		if err != nil {
			return err
		}
		if !summary.Serving {
			return errTakenOver
		}

		s.StaveHasWrites = im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED
		s.StaveIsEmpty = summary.isEmpty() && m.arrivals == nil
		return nil
	})
}

func (m *migration) isManual() bool { return m.currentRecord().Manual != "" }

// wait implements cutover.StepWait.
func (m *migration) wait(ctx context.Context, probes sourceProbes) error {
	if m.waitingSince.IsZero() {
		m.waitingSince = time.Now()
	}
	if len(probes.silent) > 0 && probes.leader != cutover.Up {
		m.instruct("waiting for up to %s, because it is unknown whether ZooKeeper is running: %s",
			m.options.patience, probes.describeSilence())
	}
	return platform.Sleep(ctx, backoff(m.waitingSince))
}

// instruct logs a line, unless it is a repetition. The same step can run many times.
func (m *migration) instruct(format string, args ...any) {
	if format != m.instruction {
		m.instruction = format
		m.Log(format, args...)
	}
}

// conclude implements cutover.StepDone.
func (m *migration) conclude(ctx context.Context) error {
	switch m.phase() {
	case cutover.PhaseMirroring:
		if !m.options.Once {
			return m.keepReporting(ctx)
		}
	case cutover.PhaseServing:
		m.Log("ZooKeeper serves again if it loses its configuration, so decommission it now: stop all of its servers, move " +
			"their data directories away, and run 'stave zookeeper migrate --decommission'")
	case cutover.PhaseDecommissioned:
		m.Log("every ZooKeeper server has stopped; make sure that nothing can restart one with its data")
	case cutover.PhaseAborted:
		m.Log("Stave is empty, and keeps its ZooKeeper ports closed for the next attempt; to use them for something else, " +
			"restart the clients that have learned their addresses, and add --reopen")
	default:
		m.Log("no migration is in progress")
	}
	return nil
}

// takeOver makes this command the only one that can write to the import. It is idempotent.
func (m *migration) takeOver(ctx context.Context) error {
	if err := m.confirm(); err != nil {
		return err
	}
	return m.claim(ctx)
}

// confirm asks the operator before a cut-over changes anything, once.
func (m *migration) confirm() error {
	if m.options.Goal != cutover.GoalCutOver || m.isConfirmed {
		return nil
	}

	description := "This takes ZooKeeper out of service, and Stave will serve its clients."
	switch {
	case m.options.AssumeStopped:
		description = "Stave will serve ZooKeeper's clients. If ZooKeeper has committed anything since, that is lost."
	case m.isManual():
		description = "The command will ask you to block and then stop ZooKeeper, and Stave will serve its clients."
	default:
		m.Log("to undo the cut-over, run this command with --abort instead of --cut-over")
		m.Log("to undo it without Stave, stop all ZooKeeper servers, delete their *.dynamic.next files and the servers with "+
			"IDs above %d from their dynamicConfigFile, and start them", observerID)
	}

	if err := m.options.Confirm(description); err != nil {
		return err
	}
	m.isConfirmed = true
	return nil
}

// withSession calls f with a new ZooKeeper session. It returns when ctx is done, even if ZooKeeper does not respond.
func (m *migration) withSession(ctx context.Context, f func(*zk.Conn) error) error {
	connecting, cancel := context.WithTimeout(ctx, m.options.ConnectTimeout)
	defer cancel()

	k, err := DialZooKeeper(connecting, m.options.From, m.options.Credentials)
	if err != nil {
		return err
	}
	defer m.sessionTasks.Go(k.Close) // this takes a second if ZooKeeper no longer commits

	result := make(chan error, 1)
	m.sessionTasks.Go(func() { result <- f(k.conn) })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
