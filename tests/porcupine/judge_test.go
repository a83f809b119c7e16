package main

import "testing"

// Operations that follow each other on one register.
func inTurn(database string, operations ...operation) []operation {
	for n := range operations {
		operations[n].register = register{database, "k"}
		operations[n].Began, operations[n].Ended = int64(10*n), int64(10*n+5)
	}
	return operations
}

func wrote(number int64, o outcome) operation {
	return operation{Kind: write, Number: number, Outcome: o}
}
func saw(number int64) operation { return operation{Kind: read, Number: number, Outcome: done} }
func set(expected, number int64, o outcome) operation {
	return operation{Kind: compareAndSet, Expected: expected, Number: number, Outcome: o}
}

func TestOnlyPossibleHistoriesPass(t *testing.T) {
	gap := func(database string) []operation {
		return inTurn(database, set(0, 1, unknown), set(0, 2, unknown), saw(1), saw(2))
	}
	for name, it := range map[string]struct {
		history           []operation
		wrong, lost, gaps int
	}{
		"in order":                {inTurn("", saw(0), wrote(1, done), set(1, 2, done), set(1, 3, mismatch), saw(2)), 0, 0, 0},
		"unknown, and never":      {inTurn("", wrote(1, done), wrote(2, unknown), saw(1)), 0, 0, 0},
		"unknown, and late":       {inTurn("", wrote(1, unknown), saw(0), saw(1)), 0, 0, 0},
		"unknown, and twice":      {inTurn("", wrote(1, unknown), saw(1), wrote(2, done), saw(1)), 1, 0, 0},
		"refused, but stored":     {inTurn("", wrote(1, refused), saw(1)), 1, 0, 0},
		"lost":                    {inTurn("d", wrote(1, done), saw(0)), 1, 1, 0},
		"two winners":             {inTurn("", set(0, 1, done), set(0, 2, done)), 1, 0, 0},
		"false mismatch":          {inTurn("", wrote(1, done), set(1, 2, mismatch)), 1, 0, 0},
		"odd answer":              {inTurn("", wrote(1, odd)), 1, 0, 0},
		"one unknown is no gap":   {inTurn("", wrote(1, done), set(0, 2, unknown), saw(2)), 1, 0, 0},
		"the known gap of values": {gap(""), 0, 0, 1},
		"SQL has no such gap":     {gap("d"), 1, 0, 0},
	} {
		if found := judge(it.history); len(found.Wrong) != it.wrong || found.LostWrites != it.lost || found.KnownGaps != it.gaps {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

func TestOnlyAPlainWriteOfAValueMayRepeatAndOnlyBeforeItsAnswer(t *testing.T) {
	// The first write is read, replaced from 20 to 25, and read again from 40 on.
	comesBack := func(database string, first operation, answered int64) []operation {
		history := inTurn(database, first, saw(1), wrote(2, done), saw(2), saw(1))
		history[0].Ended = answered
		return history
	}
	for name, it := range map[string]struct {
		history         []operation
		wrong, repeated int
	}{
		"before its answer": {comesBack("", wrote(1, done), 38), 0, 1},
		"after its answer":  {comesBack("", wrote(1, done), 28), 1, 0},
		"conditional":       {comesBack("", set(0, 1, done), 38), 1, 0},
		"SQL":               {comesBack("d", wrote(1, done), 38), 1, 0},
	} {
		if found := judge(it.history); len(found.Wrong) != it.wrong || found.RepeatedWrites != it.repeated {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

func TestAConditionMayFailOnlyForAnETagThatAPlainWriteReplacedBeforeItsAnswer(t *testing.T) {
	// The write is read with the ETag a from 10 on, and a condition on that fails.
	fails := func(first operation, answered int64, written, found string) []operation {
		history := inTurn("", first, saw(1), set(1, 2, mismatch), saw(1))
		history[0].Ended, history[0].ETag = answered, written
		history[1].ETag, history[2].IfMatch, history[2].ETag = "a", "a", found
		return history
	}
	for name, it := range map[string]struct {
		history         []operation
		wrong, repeated int
	}{
		"replaced":              {fails(wrote(1, done), 22, "b", "b"), 0, 1},
		"unknown, and replaced": {fails(wrote(1, unknown), 22, "", "b"), 0, 1},
		"unknown, and kept":     {fails(wrote(1, unknown), 22, "", "a"), 1, 0},
		"acknowledged with it":  {fails(wrote(1, done), 22, "a", "b"), 1, 0},
		"read after the answer": {fails(wrote(1, done), 8, "b", "b"), 1, 0},
		"found no value":        {fails(wrote(1, done), 22, "b", ""), 1, 0},
		"conditional":           {fails(set(0, 1, done), 22, "b", "b"), 1, 0},
	} {
		if found := judge(it.history); len(found.Wrong) != it.wrong || found.RepeatedWrites != it.repeated {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

func TestAHistoryNeedsRoomForBothPlantedFaults(t *testing.T) {
	values := inTurn("", wrote(1, done), wrote(2, done), saw(2))
	rows := inTurn("d", wrote(3, done), set(3, 4, done), saw(4))
	if err := rejectsPlantedFaults(append(values, rows...)); err != nil {
		t.Error(err)
	}
	if rejectsPlantedFaults(values) == nil {
		t.Error("a history without SQL passed")
	}
}
