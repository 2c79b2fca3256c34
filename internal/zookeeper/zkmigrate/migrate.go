package zkmigrate

import (
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// MigrateOptions configure Migrate and Abort.
type MigrateOptions struct {
	ImportOptions
	// From lists the addresses that ZooKeeper's clients use.
	From        []string
	Credentials Credentials
	// ConnectTimeout limits the time to open a session in ZooKeeper.
	ConnectTimeout time.Duration
	// Once makes Migrate return as soon as Stave has caught up.
	Once bool
	// CutOver, if not nil, makes Migrate stop ZooKeeper and let Stave serve. It is called first, with a description
	// of what will happen, and can decline by returning an error.
	CutOver func(description string) error
	// Manual makes the operator stop ZooKeeper even if a reconfiguration could.
	Manual bool
}

const (
	reportInterval = 5 * time.Second
	// announceTime is how long ZooKeeper keeps committing after the reconfiguration. A client can only read the new
	// addresses when its own writes are not stuck.
	announceTime = 500 * time.Millisecond
	// quietTime is how long a blocked ZooKeeper must go without a transaction.
	quietTime = time.Second
	// commitTimeout limits the wait for one of the command's own transactions.
	commitTimeout = 15 * time.Second
	maxAttempts   = 10
)

// migration is the state of one command that migrates a running ensemble, or aborts that.
type migration struct {
	*replica
	observation
	options MigrateOptions
	names   *dnscache.Cache
	// sessionTasks are the requests to ZooKeeper that can outlive withSession.
	sessionTasks sync.WaitGroup
	// writeCtx is the context of all writes to Stave. A failed attempt to fence must not cancel one of them.
	writeCtx context.Context
	// compared is closed when the mirror has read what Stave has. Flushing is not allowed before that.
	compared chan struct{}
}

func (m *migration) flushAll(context.Context) error { return m.flush(m.writeCtx, false) }

func (m *migration) flushAndStop(context.Context) error {
	m.withLock(func() { m.ending = true })
	return m.flush(m.writeCtx, true)
}

// Migrate makes Stave follow a running ensemble. Unless o.Once or o.CutOver is set, it runs until ctx is done.
// It can be interrupted at any point, and continues from the state that Stave has recorded.
func Migrate(ctx context.Context, to *Stave, o MigrateOptions) (*Summary, error) {
	m, im, err := loadMigration(ctx, to, o)
	if err != nil {
		return nil, err
	}
	defer m.names.Close()
	defer m.sessionTasks.Wait()

	recorded := recordedState{
		importPhase: im.GetPhase(),
		stoppedFor:  time.Duration(im.GetStoppedMs()) * time.Millisecond,
		sameSource:  slices.Equal(m.source.From, m.options.From),
		fenced:      m.source.Fenced,
	}
	switch phaseOf(recorded, o.CutOver != nil) {
	case phaseMirroring:
		return m.complete(ctx, m.runMirroring)
	case phaseFenced:
		return m.complete(ctx, m.runFenced)
	case phaseStopped:
		return m.runStopped(ctx, im.GetToken())
	case phaseFinished:
		return m.runFinished(ctx)
	default: // phaseUndecided
		return nil, rejectf(catalog.ErrZnodeConflict, "a cut-over was interrupted: finish it with --cut-over, or undo it "+
			"with --abort")
	}
}

// runMirroring implements phaseMirroring. It makes Stave equal to ZooKeeper, and then keeps it so or stops ZooKeeper.
func (m *migration) runMirroring(ctx context.Context, tasks *taskGroup) error {
	if err := m.survey(ctx); err != nil {
		return err
	}

	m.startObserver(ctx, tasks)
	if err := runSteps(ctx, m.catchUp, m.checkTree, m.confirm, m.claim); err != nil {
		return err
	}

	tasks.start(func() error { return m.mirror(ctx) })
	if err := runSteps(ctx, m.awaitMirror, m.verify, m.report); err != nil {
		return err
	}

	if m.options.CutOver == nil {
		if m.options.Once {
			return nil
		}
		tasks.start(func() error { return repeat(ctx, m.checkClaim) }) // a report waits for as long as ZooKeeper is down
		return repeat(ctx, m.report)
	}

	if m.source.Manual == "" {
		if err := m.checkTree(ctx); err != nil { // the tree may have changed during the first copy
			return err
		}
	}
	return m.stopZooKeeper(ctx)
}

// runFenced implements phaseFenced. A fenced ensemble has no leader until this command votes, so nothing may wait for
// the observer before stopZooKeeper.
func (m *migration) runFenced(ctx context.Context, tasks *taskGroup) error {
	m.startObserver(ctx, tasks)
	if err := runSteps(ctx, m.confirm, m.claim); err != nil {
		return err
	}

	tasks.start(func() error { return m.mirror(ctx) })
	return m.stopZooKeeper(ctx)
}

// runStopped implements phaseStopped. It lets Stave serve if ZooKeeper is still stopped, with the token of the
// command that stopped it.
func (m *migration) runStopped(ctx context.Context, token uint64) (*Summary, error) {
	if m.source.Manual != "" && m.ensemble.hasLeader(ctx, m.names) {
		return m.repeatCutOver(ctx) // only an observer notices that ZooKeeper has committed more
	}

	m.token = token
	if err := m.options.CutOver("Stave has all of ZooKeeper's transactions, and will serve its clients."); err != nil {
		return nil, err
	}

	var stopped bool
	if m.source.Manual == "" {
		stopped = m.awaitQuorumLoss(ctx)
	} else {
		stopped = m.awaitShutdown(ctx, m.zxid()) // no observer runs, so the zxid stays the same
	}
	if !stopped || m.ensemble.hasLeader(ctx, m.names) {
		return m.repeatCutOver(ctx)
	}
	return m.serve(ctx)
}

// repeatCutOver returns to the phase before phaseStopped.
func (m *migration) repeatCutOver(ctx context.Context) (*Summary, error) {
	if m.source.Fenced {
		return m.complete(ctx, m.runFenced)
	}
	return m.complete(ctx, m.runMirroring)
}

// runFinished implements phaseFinished. There is nothing to do, unless ZooKeeper is back in service.
func (m *migration) runFinished(ctx context.Context) (*Summary, error) {
	summary, err := m.stave.readSummary(ctx)
	if err != nil {
		return nil, err
	}
	if !m.ensemble.hasLeader(ctx, m.names) {
		m.Log("the migration has finished already; nothing was changed")
		return summary, nil
	}
	if !summary.isEmpty() {
		return nil, rejectf(catalog.ErrZnodeConflict, "a migration from this ensemble has finished, but ZooKeeper has a "+
			"leader again, and both can accept writes: stop ZooKeeper, or after a rollback, migrate to an empty cluster")
	}

	// Stave has nothing to lose, so this is a new migration.
	m.source = sourceRecord{}
	return m.complete(ctx, m.runMirroring)
}

// complete runs a phase that follows ZooKeeper. In a cut-over, the phase only succeeds once ZooKeeper has stopped, and
// complete then lets Stave serve.
func (m *migration) complete(ctx context.Context, run func(context.Context, *taskGroup) error) (*Summary, error) {
	err := withTasks(ctx, func(ctx context.Context, tasks *taskGroup) error {
		m.writeCtx = ctx
		return run(ctx, tasks)
	})
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if m.source.Fenced && !errors.Is(err, errTakenOver) {
			m.Log("ZooKeeper may be out of service: run this command again, or replace --cut-over with --abort")
		}
		return nil, err
	}

	if m.options.CutOver == nil {
		return m.stave.readSummary(ctx)
	}
	return m.serve(ctx)
}

func (m *migration) startObserver(ctx context.Context, tasks *taskGroup) {
	m.names.Track(slices.Concat(m.options.From, m.ensemble.voterAddrs(), m.ensemble.clientAddrs()))
	tasks.start(func() error {
		m.observe(ctx)
		return nil
	})
}

// loadMigration reads what earlier commands have recorded in Stave.
func loadMigration(ctx context.Context, to *Stave, o MigrateOptions) (*migration, *pb.GetZnodeImportResponse, error) {
	o.From = zk.FormatServers(o.From)
	o.needsPort = o.CutOver != nil
	m := &migration{
		replica:  newReplica(to, o.Log),
		options:  o,
		names:    newNames(net.DefaultResolver.LookupHost),
		writeCtx: ctx,
		compared: make(chan struct{}),
	}
	im, err := to.readImportState(ctx)
	if err != nil {
		return nil, nil, err
	}

	m.readSource(im)
	if im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED {
		m.source.Fenced = false
	}
	if m.source.Fenced && !slices.Equal(m.source.From, o.From) {
		return nil, nil, rejectf(catalog.ErrInvalidArgument, "--from is %s, but the interrupted cut-over used %s",
			strings.Join(o.From, ","), strings.Join(m.source.From, ","))
	}

	m.ensemble, err = parseEnsemble(m.source.Config, m.source.Host)
	return m, im, err
}

func (m *migration) serve(ctx context.Context) (*Summary, error) {
	if err := m.finish(ctx); err != nil {
		return nil, err
	}
	m.Log("Stave is serving; shut down ZooKeeper, and configure clients with Stave's addresses before they restart")
	return m.stave.readSummary(ctx)
}

func (m *migration) checkTree(ctx context.Context) error {
	return m.check(ctx, m.options.ImportOptions)
}

// withSession calls f with a new ZooKeeper session. It returns when ctx is done, even if ZooKeeper does not respond.
func (m *migration) withSession(ctx context.Context, timeout time.Duration, f func(*zk.Conn) error) error {
	connecting, cancel := context.WithTimeout(ctx, timeout)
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

// survey reads the ensemble's configuration, and finds out how it can be stopped.
func (m *migration) survey(ctx context.Context) error {
	known := m.source.Config != "" && slices.Equal(m.source.From, m.options.From)
	if known && m.source.Manual != "" && !m.options.Credentials.isServing(ctx, m.names, m.options.From) {
		return nil // the operator has blocked the client ports
	}

	s := sourceRecord{From: m.options.From}
	var denied error
	if err := m.withSession(ctx, m.options.ConnectTimeout, func(c *zk.Conn) error {
		config, _, err := c.Get(configPath)
		s.Config = string(config)
		s.Host, _, _ = net.SplitHostPort(c.Server()) // the address has been dialed
		denied = probeFence(c)
		return explain("read", configPath, err)
	}); err != nil {
		return err
	}

	e, err := parseEnsemble(s.Config, s.Host)
	switch {
	case err != nil:
		return err
	case len(e.voters) < 2:
		return rejectf(catalog.ErrInvalidArgument, "%s is not an ensemble of several servers; stop it, and use "+
			"'stave zookeeper import'", strings.Join(m.options.From, ","))
	case m.options.Manual:
		s.Manual = "--manual is set"
	case errors.Is(denied, zk.ErrReconfigDisabled):
		s.Manual = "reconfigEnabled is not set in ZooKeeper"
	case errors.Is(denied, zk.ErrNoAuth):
		s.Manual = "the credentials may not write " + configPath + " and " + markerPath + "; pass those of the superuser"
	case !errors.Is(denied, zk.ErrBadVersion):
		return explain("reconfigure", configPath, denied)
	default:
		s.Manual = e.fenceObstacle
	}

	m.source = s
	m.ensemble = e
	advertised, err := m.readAdvertised(ctx)
	if s.Manual != "" {
		m.Log("a cut-over will need manual steps, because %s", s.Manual)
	}
	canPublish := s.Manual == "" && len(advertised) > 0
	if len(e.clientAddrs()) > 0 && !canPublish {
		m.Log("warning: Curator clients use the addresses in /zookeeper/config (%s), and will only find Stave if it takes "+
			"these over, or if the fence can publish its --advertise-zookeeper addresses", strings.Join(e.clientAddrs(), ","))
	}
	return err
}

// probeFence returns zk.ErrBadVersion if the session may fence the ensemble. Its requests have impossible versions, so
// they change nothing. It also tries writes, because ZooKeeper checks the version of a reconfiguration before the ACL.
func probeFence(c *zk.Conn) error {
	_, err := c.IncrementalReconfig(nil, []string{strconv.Itoa(observerID)}, 1)
	if !errors.Is(err, zk.ErrBadVersion) {
		return err
	}
	_, err = c.Set(configPath, nil, math.MinInt32)
	if !errors.Is(err, zk.ErrBadVersion) {
		return err
	}
	_, err = c.Set(markerPath, nil, math.MinInt32)
	return err
}

// readAdvertised returns the addresses that Stave publishes in its own /zookeeper/config.
func (m *migration) readAdvertised(ctx context.Context) (addrs []string, err error) {
	err = m.retry(ctx, func() error {
		z, err := m.stave.get(ctx, configPath, true)
		if err != nil || z == nil {
			return err
		}
		e, err := parseEnsemble(string(z.data), "")
		addrs = e.clientAddrs()
		return err
	})
	return addrs, err
}

func (m *migration) confirm(ctx context.Context) error {
	switch {
	case m.options.CutOver == nil:
		return nil
	case m.source.Manual != "":
		return m.options.CutOver(
			"The command will ask you to block and then stop ZooKeeper, and Stave will serve its clients.")
	case !m.source.Fenced:
		if err := m.currentObservation().ensemble.checkElectionPorts(ctx, m.names); err != nil {
			return err
		}
	}

	m.Log("to undo an unfinished cut-over, run this command with --abort instead of --cut-over")
	m.Log("to undo it without Stave, stop all ZooKeeper servers, delete their *.dynamic.next files and the servers with "+
		"IDs above %d from their dynamicConfigFile, and start them", observerID)
	return m.options.CutOver(
		"This takes ZooKeeper out of service, even across restarts, and Stave will serve its clients.")
}

// mirror writes the replica's changes to Stave until ctx is done.
func (m *migration) mirror(ctx context.Context) error {
	if err := runSteps(ctx, m.catchUp, m.compare); err != nil {
		return err
	}
	close(m.compared)

	for {
		if err := m.flushAll(ctx); err != nil {
			return err
		}
		if err := platform.Sleep(ctx, 2*pollInterval); err != nil {
			return err
		}
	}
}

// awaitMirror returns when Stave has every transaction that the leader had proposed before the call.
func (m *migration) awaitMirror(ctx context.Context) error {
	select {
	case <-m.compared:
		return runSteps(ctx, m.catchUp, m.flushAll)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// verify waits until the replica matches a digest from ZooKeeper. One mismatch proves nothing; see zkdata.Txn.
func (m *migration) verify(ctx context.Context) error {
	for range maxAttempts {
		if m.currentObservation().verified {
			return nil
		}

		// Closing a session that cannot exist changes nothing, but is a transaction with a digest. It also works
		// when the client ports are blocked.
		const unusedSession = int64(-2)
		if l := m.currentObservation().link; l != nil {
			request := packet{kind: packetRequest, data: jute.Encode(unusedSession, int32(0), zkdata.TxnCloseSession)}
			_ = l.send(request) // the next round tries again
		}
		if err := m.catchUp(ctx); err != nil {
			return err
		}
		if err := platform.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}

	o := m.currentObservation()
	if o.mismatches > 0 {
		return rejectf(catalog.ErrZnodeConflict, "the mirror differs from ZooKeeper's last %d digests; check ZooKeeper's "+
			"digest_mismatches_count, and run the command again", o.mismatches)
	}
	if !o.verified {
		m.Log("warning: ZooKeeper has sent no digest, so the mirror is not verified against it")
	}
	return nil
}

// report logs the state of the mirror. The lag is the time until Stave has a transaction that is proposed now.
func (m *migration) report(ctx context.Context) error {
	start := time.Now()
	if err := runSteps(ctx, m.catchUp, m.flushAll); err != nil {
		return err
	}

	m.withLock(func() {
		digest := "not compared"
		if m.verified {
			digest = "matches"
		} else if m.mismatches > 0 {
			digest = "DIFFERS"
		}
		sessions := 0
		for range m.tree.Sessions() {
			sessions++
		}
		m.Log("mirroring: zxid %#x, %d znodes, %d sessions, lag %s, digest %s", m.tree.Zxid, m.tree.Len(), sessions,
			time.Since(start).Round(time.Millisecond), digest)
	})
	return nil
}

// Abort removes the fence if there is one, deletes what was imported, and ends the import.
func Abort(ctx context.Context, to *Stave, o MigrateOptions) (*Summary, error) {
	m, im, err := loadMigration(ctx, to, o)
	if err != nil {
		return nil, err
	}
	defer m.names.Close()
	defer m.sessionTasks.Wait()

	switch im.GetPhase() {
	case pb.ImportPhase_IMPORT_PHASE_UNSPECIFIED:
		m.Log("no migration is in progress; nothing was changed")
		return to.readSummary(ctx)
	case pb.ImportPhase_IMPORT_PHASE_FINISHED:
		return nil, rejectf(catalog.ErrZnodeConflict, "Stave has served clients, so ZooKeeper's data is outdated; "+
			"roll back with 'stave zookeeper export'")
	default:
	}

	if err := m.claim(ctx); err != nil {
		return nil, err
	}
	if m.source.Fenced && !o.Manual {
		if err := m.withFence(ctx, m.unfence); err != nil {
			return nil, err
		}
		m.source.Fenced = false
		m.Log("ZooKeeper is serving without the fence")
	}

	// The replica is empty, so this deletes what was imported.
	if err := runSteps(ctx, m.compare, m.flushAll); err != nil {
		return nil, err
	}
	if err := m.end(ctx, znode.StepAbort); err != nil {
		return nil, err
	}
	return to.readSummary(ctx)
}
