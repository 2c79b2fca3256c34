package rowcheck

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

var testRow = Row{Partition: "0", Key: "1"}

func during(start, end int) Interval {
	return Interval{Start: time.Duration(start) * time.Second, End: time.Duration(end) * time.Second}
}

func write(start, end int, value string) Call {
	return Call{Interval: during(start, end), Host: "n1", Row: testRow, IsWrite: true, Value: value}
}

func read(start, end int, value string) Call {
	return Call{Interval: during(start, end), Host: "n2", Row: testRow, Value: value}
}

func deletion(start, end int) Call {
	c := write(start, end, "")
	c.IsDelete = true
	return c
}

func failed(c Call) Call {
	c.Err = "timeout"
	return c
}

func final(c Call) Call {
	c.IsFinal = true
	return c
}

func inBucket(bucket int32, c Call) Call {
	c.Bucket = bucket
	return c
}

func failedCheckers(h *History, limits Limits) (names []string) {
	for _, v := range Check(h, limits) {
		if len(v.Problems) > 0 {
			names = append(names, v.Checker)
		}
	}
	return names
}

func TestCheck(t *testing.T) {
	missesB := []Call{write(0, 1, "a"), write(4, 5, "b"), read(6, 7, "a"), read(8, 9, "b")}
	stalls := []Call{write(0, 1, "a"), failed(write(2, 5, "b")), failed(write(20, 23, "c"))}

	for name, tt := range map[string]struct {
		history History
		outages []Interval
		want    string
	}{
		"correct":            {history: History{Calls: []Call{write(0, 1, "a"), final(read(2, 3, "a"))}}},
		"late unknown write": {history: History{Calls: []Call{failed(write(0, 1, "a")), write(2, 3, "b"), read(4, 5, "a")}}},
		"lost row":           {history: History{Calls: []Call{write(0, 1, "a"), final(read(2, 3, ""))}}, want: "lost-rows"},
		"lost after a read": {
			history: History{Calls: []Call{failed(write(0, 1, "a")), read(2, 3, "a"), final(read(4, 5, ""))}},
			want:    "lost-rows",
		},
		"another row's value": {history: History{Calls: []Call{read(0, 1, "x")}}, want: "stale-reads"},
		"stale read":          {history: History{Calls: missesB}, want: "stale-reads"},
		"two buckets": {
			history: History{Calls: []Call{write(0, 1, "a"), inBucket(1, write(2, 3, "b"))}}, want: "one-bucket",
		},
		"stall":                {history: History{Calls: stalls}, want: "progress"},
		"stall without quorum": {history: History{Calls: stalls}, outages: []Interval{during(4, 15)}},
		"stuck at the end":     {history: History{Stuck: new(failed(read(0, 1, "")))}, want: "progress"},
	} {
		got := failedCheckers(&tt.history, Limits{MaxStall: 10 * time.Second, Outages: tt.outages})
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: the checkers %q failed, want %q", name, got, tt.want)
		}
	}
}

func TestCheck_Deletions(t *testing.T) {
	for name, tt := range map[string]struct {
		calls []Call
		want  string
	}{
		"deleted":         {calls: []Call{deletion(2, 5), read(3, 4, "a"), read(4, 5, ""), final(read(6, 7, ""))}},
		"unknown outcome": {calls: []Call{failed(deletion(2, 3)), read(4, 5, "a"), final(read(6, 7, ""))}},
		"gone too early":  {calls: []Call{read(2, 3, ""), deletion(4, 5)}, want: "stale-reads"},
		"revived":         {calls: []Call{deletion(2, 3), final(read(4, 5, "a"))}, want: "lost-rows"},
		"revived after a read": {
			calls: []Call{failed(deletion(2, 3)), read(4, 5, ""), read(6, 7, "a")}, want: "stale-reads",
		},
	} {
		got := failedCheckers(&History{Calls: append(tt.calls, write(0, 1, "a"))}, Limits{})
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: the checkers %q failed, want %q", name, got, tt.want)
		}
	}
}

func TestCheck_Reshards(t *testing.T) {
	committed := Reshard{Interval: during(10, 13), Partition: "0", From: 4, To: 5}
	ofTable := Reshard{Interval: committed.Interval, From: 4, To: 5}
	elsewhere := Reshard{Interval: committed.Interval, Partition: "1", From: 4, To: 5}
	stuck := Reshard{Interval: Interval{End: never}, From: 4, To: 5}
	withoutRoom := Reshard{Interval: stuck.Interval, From: 4, To: 5, LacksRoom: true}
	at := func(start int, bucket int32) Call { return inBucket(bucket, write(start, start+1, fmt.Sprint(start))) }

	for name, tt := range map[string]struct {
		reshard Reshard
		calls   []Call
		want    string
	}{
		"moves at the commit":     {reshard: committed, calls: []Call{at(0, 1), at(10, 1), at(12, 2), at(20, 2)}},
		"moves with its table":    {reshard: ofTable, calls: []Call{at(0, 1), at(20, 2)}},
		"another partition moves": {reshard: elsewhere, calls: []Call{at(0, 1), at(20, 2)}, want: "one-bucket"},
		"moves before":            {reshard: committed, calls: []Call{at(0, 1), at(5, 2), at(20, 2)}, want: "one-bucket"},
		"moves afterward":         {reshard: committed, calls: []Call{at(0, 1), at(15, 1), at(20, 2)}, want: "one-bucket"},
		"a third bucket":          {reshard: committed, calls: []Call{at(0, 1), at(11, 3), at(20, 2)}, want: "one-bucket"},
		"stall across the commit": {
			reshard: committed, calls: []Call{at(0, 1), failed(at(4, 0)), failed(at(18, 0)), at(20, 2)}, want: "progress",
		},
		"never committed": {reshard: stuck, want: "reshards"},
		"too few servers": {reshard: withoutRoom},
	} {
		h := &History{Calls: tt.calls, Reshards: []Reshard{tt.reshard}, IsFinished: true}
		got := failedCheckers(h, Limits{MaxStall: 10 * time.Second})
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: the checkers %q failed, want %q", name, got, tt.want)
		}
	}
}

func TestCheck_SaysWhatItDidNotCheck(t *testing.T) {
	h := &History{Calls: []Call{inBucket(UnknownBucket, write(0, 1, "a"))}}
	for _, v := range Check(h, Limits{}) {
		if !v.IsSkipped {
			t.Errorf("%s passed with nothing to check: %s", v.Checker, v.Summary)
		}
	}
}

// The checker finds a problem in exactly the histories that Porcupine rejects.
func TestCheck_AgreesWithPorcupine(t *testing.T) {
	register := porcupine.Model{
		Init: func() any { return "" },
		Step: func(state, input, _ any) (bool, any) {
			call := input.(Call)
			if call.IsWrite {
				return true, call.Value
			}
			return call.Value == state, state
		},
	}

	random := rand.New(rand.NewPCG(1, 2))
	rejected := 0
	const histories = 20_000
	for range histories {
		var h History
		var operations []porcupine.Operation
		writes := 1 + random.IntN(3)
		for i := range writes + 1 + random.IntN(3) {
			start := random.IntN(8)
			call := write(start, start+random.IntN(6), fmt.Sprint(i+1))
			end := int64(call.End)
			if i >= writes {
				call.IsWrite = false
				call.Value = strings.TrimPrefix(fmt.Sprint(random.IntN(writes+1)), "0")
			} else if random.IntN(4) == 0 {
				call = failed(call)
				end = math.MaxInt64
			}
			h.Calls = append(h.Calls, call)
			operations = append(operations, porcupine.Operation{Input: call, Call: int64(call.Start), Return: end})
		}

		isStale := slices.Contains(failedCheckers(&h, Limits{}), "stale-reads")
		if isStale == porcupine.CheckOperations(register, operations) {
			t.Fatalf("the checker disagrees with Porcupine, and reports a problem: %t; %+v", isStale, h.Calls)
		}
		if isStale {
			rejected++
		}
	}
	if rejected < histories/10 || rejected > histories*9/10 {
		t.Errorf("%d of %d histories were rejected, want a mix", rejected, histories)
	}
}
