// The model of etcd's whole store. A history is legal if some order of its requests produces all responses, with their
// revisions, and exactly the list of changes.

package main

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"github.com/anishathalye/porcupine"
)

// The store at one revision.
type snapshot struct {
	revision int64
	keys     map[string]keyValue
	previous *snapshot
}

// A revision that no request of the history creates: the end of a lease, or another user's write to other keys.
type background int64

// The moment at which the store has made all changes of the list. It follows all responses.
type end struct{}

// The state after the end.
var ended = &snapshot{revision: -1}

type storeModel struct {
	changes    map[int64][]change
	lastChange int64
	// The highest revision in a change or a response.
	lastRevision int64
}

func checkStore(h history) porcupine.CheckResult {
	model := storeModel{changes: map[int64][]change{}, lastChange: 1}
	for _, c := range h.Changes {
		model.changes[c.Revision] = append(model.changes[c.Revision], c)
		model.lastChange = c.Revision
	}
	model.lastRevision = model.lastChange
	var operations []porcupine.Operation
	for _, call := range calls(h) {
		r := call.Input.(request)
		if r == (request{}) {
			continue
		}
		if answer := call.Output.(*reply); answer != nil {
			model.lastRevision = max(model.lastRevision, answer.Revision)
		}
		operations = append(operations, call)
	}
	for revision := int64(2); revision <= model.lastRevision; revision++ {
		if !slices.ContainsFunc(model.changes[revision], func(c change) bool { return c.Value != nil }) {
			operations = append(operations, porcupine.Operation{Input: background(revision), Return: never})
		}
	}
	operations = append(operations, porcupine.Operation{Input: end{}, Call: never - 1, Return: never - 1})
	return search(porcupine.Model{
		Init: func() any { return &snapshot{revision: 1, keys: map[string]keyValue{}} },
		Step: func(state, input, output any) (bool, any) {
			next := model.step(state.(*snapshot), input, output)
			return next != nil, next
		},
		// Every step agrees with the list of changes, so the revision determines the keys.
		Equal: func(a, b any) bool { return a.(*snapshot).revision == b.(*snapshot).revision },
	}, operations)
}

// Returns the next state, or nil if the input cannot come next.
func (m storeModel) step(store *snapshot, input, output any) *snapshot {
	if store == ended {
		return ended
	}
	switch input := input.(type) {
	case end:
		if store.revision < m.lastRevision {
			return nil
		}
		return ended
	case background:
		if int64(input) != store.revision+1 {
			return nil
		}
		return m.stepBackground(store)
	default:
		return m.stepRequest(store, input.(request), output.(*reply))
	}
}

func (m storeModel) stepBackground(store *snapshot) *snapshot {
	changes := m.changes[store.revision+1]
	if len(changes) == 0 {
		return &snapshot{store.revision + 1, store.keys, store}
	}
	lease := store.keys[changes[0].Key].Lease
	if lease == 0 {
		return nil
	}
	w := write{before: store, keys: store.keys}
	w.revoke(lease)
	return m.commit(&w)
}

func (m storeModel) stepRequest(store *snapshot, r request, answer *reply) *snapshot {
	if answer != nil && (r.Grant != nil || r.isSerializable()) {
		if !m.isFromThePast(store, r, answer) {
			return nil
		}
		return store
	}
	w := write{before: store, keys: store.keys}
	body := w.execute(r)
	next := m.commit(&w)
	switch {
	case next == nil:
		return nil
	case answer == nil && next == store:
		// Such a request can as well come after the end. That spares the search all subsets of these requests.
		return nil
	case answer != nil && (answer.Revision != next.revision || !reflect.DeepEqual(body, answer.Body)):
		return nil
	}
	return next
}

// Reports whether the store has given this reply at some revision so far.
func (m storeModel) isFromThePast(store *snapshot, r request, answer *reply) bool {
	past := store.at(answer.Revision)
	if past == nil || r.Grant != nil {
		return past != nil
	}
	w := write{before: past, keys: past.keys}
	body := w.execute(r)
	// The recorder of a history must extend the list of changes to the revision of each serializable read.
	return !w.hasFailed && past.revision <= m.lastChange && reflect.DeepEqual(body, answer.Body)
}

// Returns the store after a write, or nil if the write has failed or differs from the list.
func (m storeModel) commit(w *write) *snapshot {
	switch {
	case w.hasFailed:
		return nil
	case len(w.changes) == 0:
		return w.before
	case !reflect.DeepEqual(w.changes, m.changes[w.before.revision+1]):
		return nil
	}
	return &snapshot{w.before.revision + 1, w.keys, w.before}
}

// Returns nil for a future revision.
func (store *snapshot) at(revision int64) *snapshot {
	for store != nil && store.revision != revision {
		store = store.previous
	}
	return store
}

// One request in progress. All its changes get the same revision.
type write struct {
	before    *snapshot
	keys      map[string]keyValue
	changes   []change
	hasFailed bool
}

func (w *write) execute(r request) response {
	switch {
	case r.Put != nil:
		return response{Put: w.put(r.Put)}
	case r.Delete != nil:
		return response{Delete: w.deleteRange(r.Delete)}
	case r.Range != nil:
		return response{Range: w.read(r.Range)}
	case r.Txn != nil:
		return response{Txn: w.txn(r.Txn)}
	case r.Revoke != nil:
		w.revoke(r.Revoke.ID)
	}
	return response{}
}

func (w *write) put(r *putRequest) *putResponse {
	old, exists := w.keys[r.Key]
	if !r.isValidFor(old) {
		w.hasFailed = true
		return nil
	}
	kv := r.apply(old, w.before.revision+1)
	w.record(change{Key: kv.Key, Value: &kv.Value, Lease: kv.Lease})
	w.keys[kv.Key] = kv
	if exists && r.PrevKv {
		return &putResponse{Prev: &old}
	}
	return &putResponse{}
}

func (w *write) deleteRange(r *deleteRequest) *deleteResponse {
	removed := w.remove(func(kv keyValue) bool { return r.Keys.has(kv.Key) })
	result := &deleteResponse{Deleted: int64(len(removed)), Prev: []keyValue{}}
	if r.PrevKv {
		result.Prev = removed
	}
	return result
}

func (w *write) revoke(lease int64) {
	w.remove(func(kv keyValue) bool { return kv.Lease == lease })
}

func (w *write) read(r *rangeRequest) *rangeResponse {
	keys := w.keys
	if r.Revision > 0 {
		past := w.before.at(r.Revision)
		if past == nil {
			w.hasFailed = true
			return nil
		}
		keys = past.keys
	}
	found := sorted(keys, func(kv keyValue) bool { return r.Keys.has(kv.Key) })
	result := &rangeResponse{Kvs: []keyValue{}, Count: int64(len(found))}
	if r.CountOnly {
		return result
	}
	// The count ignores the filters, and the limit applies after them.
	for _, kv := range r.Arrangement.apply(found) {
		if r.Limit > 0 && int64(len(result.Kvs)) == r.Limit {
			result.More = true
			break
		}
		if r.KeysOnly {
			kv.Value = ""
		}
		result.Kvs = append(result.Kvs, kv)
	}
	return result
}

// etcd chooses the branches of all nested transactions before it executes any operation.
func (w *write) txn(r *txnRequest) *txnResponse {
	result := &txnResponse{Succeeded: true, Bodies: []response{}}
	for _, c := range r.Compare {
		compared := []keyValue{w.before.keys[c.Key]}
		if c.Range != nil {
			compared = sorted(w.before.keys, func(kv keyValue) bool { return c.Range.has(kv.Key) })
		}
		if len(compared) == 0 {
			compared = []keyValue{{}}
		}
		for _, kv := range compared {
			result.Succeeded = result.Succeeded && c.holds(kv)
		}
	}
	for _, inner := range r.branch(result.Succeeded) {
		result.Bodies = append(result.Bodies, w.execute(inner))
	}
	return result
}

func (w *write) remove(matches func(keyValue) bool) []keyValue {
	removed := sorted(w.keys, matches)
	for _, kv := range removed {
		w.record(change{Key: kv.Key})
		delete(w.keys, kv.Key)
	}
	return removed
}

// Must precede each change of w.keys, which belongs to the earlier snapshot until then.
func (w *write) record(c change) {
	if len(w.changes) == 0 {
		w.keys = maps.Clone(w.keys)
	}
	c.Revision = w.before.revision + 1
	w.changes = append(w.changes, c)
}

// etcd leaves the order of equal rows open. Cairn keeps them in the order of their keys.
func (a arrangement) apply(kvs []keyValue) []keyValue {
	kvs = slices.DeleteFunc(kvs, func(kv keyValue) bool {
		isTooOld := kv.Mod < a.MinMod || kv.Create < a.MinCreate
		return isTooOld || a.MaxMod != 0 && kv.Mod > a.MaxMod || a.MaxCreate != 0 && kv.Create > a.MaxCreate
	})
	slices.SortStableFunc(kvs, func(x, y keyValue) int {
		if a.Descending {
			x, y = y, x
		}
		switch a.Field {
		case "Version":
			return cmp.Compare(x.Version, y.Version)
		case "Create":
			return cmp.Compare(x.Create, y.Create)
		case "Mod":
			return cmp.Compare(x.Mod, y.Mod)
		case "Value":
			return cmp.Compare(x.Value, y.Value)
		}
		return cmp.Compare(x.Key, y.Key)
	})
	return kvs
}

func sorted(keys map[string]keyValue, matches func(keyValue) bool) []keyValue {
	found := []keyValue{}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if matches(keys[key]) {
			found = append(found, keys[key])
		}
	}
	return found
}
