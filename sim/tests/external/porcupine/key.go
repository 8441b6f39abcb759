// The model of one key, for a history without its list of changes. The other keys are unknown, so the model has several
// possible states, and ignores the parts of a response that depend on other keys.

package main

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
)

// The revision of a write without a response, until a response shows it.
const hidden = -1

type register struct {
	kv keyValue
	// The store has reached at least this revision.
	clock int64
}

// A request in progress.
type attempt struct {
	// All comparisons see the key as it was before the request.
	before, kv keyValue
	revision   int64
	hasWritten bool
}

type keyModel string

func checkKeys(h history) porcupine.CheckResult {
	all := slices.DeleteFunc(calls(h), func(call porcupine.Operation) bool {
		return call.Input.(request).isSerializable()
	})
	keys := map[string]bool{}
	for _, op := range h.Operations {
		addWrittenKeys(op.Action, keys)
	}
	verdict := porcupine.Ok
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		switch keyModel(key).check(all) {
		case porcupine.Illegal:
			return porcupine.Illegal
		case porcupine.Unknown:
			verdict = porcupine.Unknown
		}
	}
	return verdict
}

func addWrittenKeys(r request, keys map[string]bool) {
	if r.Put != nil {
		keys[r.Put.Key] = true
	}
	if r.Txn != nil {
		for _, inner := range slices.Concat(r.Txn.Success, r.Txn.Failure) {
			addWrittenKeys(inner, keys)
		}
	}
}

func (key keyModel) check(all []porcupine.Operation) porcupine.CheckResult {
	var operations []porcupine.Operation
	for _, call := range all {
		var body *response
		if answer := call.Output.(*reply); answer != nil {
			body = &answer.Body
		}
		if key.concerns(call.Input.(request), body) {
			operations = append(operations, call)
		}
	}
	model := porcupine.NondeterministicModel{
		Init: func() []any { return []any{register{clock: 1}} },
		Step: func(state, input, output any) []any {
			now := state.(register)
			next := key.step(now, input.(request), output.(*reply))
			if now.kv.Lease != 0 {
				// The lease may have ended just before the request.
				next = append(next, key.step(register{clock: now.clock + 1}, input.(request), output.(*reply))...)
			}
			return next
		},
	}
	return search(model.ToModel(), operations)
}

// Reports whether a request may have written the key, or its response depends on the key. The body may be nil.
func (key keyModel) concerns(r request, body *response) bool {
	switch {
	case r.Put != nil:
		return r.Put.Key == string(key)
	case r.Delete != nil:
		return r.Delete.Keys.has(string(key))
	case r.Range != nil:
		return body != nil && key.isShownBy(r.Range)
	case r.Txn == nil:
		return false
	case body == nil:
		inner := slices.Concat(r.Txn.Success, r.Txn.Failure)
		return slices.ContainsFunc(inner, func(inner request) bool { return key.concerns(inner, nil) })
	}
	for at, inner := range r.Txn.branch(body.Txn.Succeeded) {
		if key.concerns(inner, &body.Txn.Bodies[at]) {
			return true
		}
	}
	return slices.ContainsFunc(r.Txn.Compare, key.isComparedBy)
}

// A comparison of a range depends on which other keys exist.
func (key keyModel) isComparedBy(c comparison) bool {
	return c.Range == nil && c.Key == string(key)
}

// Reports whether the response has the current and complete key, if the key exists.
func (key keyModel) isShownBy(r *rangeRequest) bool {
	isWhole := r.Limit == 0 && !r.CountOnly && !r.KeysOnly && r.Arrangement == arrangement{}
	return r.Keys.has(string(key)) && r.Revision == 0 && isWhole
}

func (key keyModel) step(now register, r request, answer *reply) []any {
	start := attempt{before: now.kv, kv: now.kv, revision: hidden}
	var body *response
	if answer != nil {
		start.revision = answer.Revision
		body = &answer.Body
	}
	var next []any
	for _, done := range key.execute(start, r, body) {
		clock := now.clock
		if done.hasWritten {
			clock++
		}
		if answer == nil {
			next = append(next, register{done.kv, clock})
		} else if answer.Revision >= clock {
			next = append(next, register{done.kv, answer.Revision})
		}
	}
	if answer == nil && len(next) == 0 {
		// The request has failed.
		return []any{now}
	}
	return next
}

// Returns the results that agree with the body, which may be nil.
func (key keyModel) execute(a attempt, r request, body *response) []attempt {
	if r.Txn != nil {
		return key.executeTxn(a, r.Txn, body)
	}
	if !key.concerns(r, body) {
		return []attempt{a}
	}
	if body != nil && !key.observe(&a.kv, r, body) {
		return nil
	}
	if r.Put != nil {
		if !r.Put.isValidFor(a.kv) {
			return nil
		}
		a.kv = r.Put.apply(a.kv, a.revision)
		a.hasWritten = true
	}
	if r.Delete != nil && a.kv.Version > 0 {
		a.kv = keyValue{}
		a.hasWritten = true
	}
	return []attempt{a}
}

func (key keyModel) executeTxn(start attempt, txn *txnRequest, body *response) []attempt {
	var results []attempt
	for _, succeeded := range key.possibleBranches(start.before, txn) {
		if body != nil && body.Txn.Succeeded != succeeded {
			continue
		}
		attempts := []attempt{start}
		for at, inner := range txn.branch(succeeded) {
			var innerBody *response
			if body != nil {
				innerBody = &body.Txn.Bodies[at]
			}
			var next []attempt
			for _, a := range attempts {
				next = append(next, key.execute(a, inner, innerBody)...)
			}
			attempts = next
		}
		results = append(results, attempts...)
	}
	return results
}

func (key keyModel) possibleBranches(kv keyValue, txn *txnRequest) []bool {
	branches := []bool{true}
	for _, c := range txn.Compare {
		isHidden := c.Target.Mod != nil && kv.Mod == hidden || c.Target.Create != nil && kv.Create == hidden
		if !key.isComparedBy(c) || isHidden {
			branches = []bool{true, false}
		} else if !c.holds(kv) {
			return []bool{false}
		}
	}
	return branches
}

// Reports whether a response agrees with the key before the request, and takes hidden revisions from the response.
func (key keyModel) observe(kv *keyValue, r request, body *response) bool {
	var shown []keyValue
	switch {
	case r.Range != nil:
		shown = body.Range.Kvs
	case r.Put != nil:
		if !r.Put.PrevKv {
			return true
		}
		if body.Put.Prev != nil {
			shown = []keyValue{*body.Put.Prev}
		}
	default:
		if r.Delete.Keys.One != nil && (body.Delete.Deleted > 0) != (kv.Version > 0) {
			return false
		}
		if !r.Delete.PrevKv {
			return true
		}
		shown = body.Delete.Prev
	}
	at := slices.IndexFunc(shown, func(other keyValue) bool { return other.Key == string(key) })
	if at < 0 {
		return kv.Version == 0
	}
	if kv.Mod == hidden {
		kv.Mod = shown[at].Mod
	}
	if kv.Create == hidden {
		kv.Create = shown[at].Create
	}
	return *kv == shown[at]
}
