// The JSON form of a history, which jepsen/README.md documents. Each Rust enum is a struct with one pointer per variant.

package main

import (
	"cmp"
	"encoding/json"
)

type history struct {
	Operations []operation
	Changes    []change
}

type operation struct {
	Call    int64
	Ret     uint64
	Action  request
	Outcome struct {
		Ok      *reply
		Refused *struct{}
	}
}

type request struct {
	Put    *putRequest
	Amend  *putRequest
	Delete *deleteRequest
	Range  *rangeRequest
	Txn    *txnRequest
	Revoke *struct{ ID int64 }
	Grant  *struct{}
}

// With ignore_value or ignore_lease, that field is nil.
type putRequest struct {
	Key    string
	Value  *string
	Lease  *int64
	PrevKv bool `json:"prev_kv"`
}

type deleteRequest struct {
	Keys   keySet
	PrevKv bool `json:"prev_kv"`
}

type rangeRequest struct {
	Keys            keySet
	Revision, Limit int64
	Serializable    bool
	CountOnly       bool `json:"count_only"`
	KeysOnly        bool `json:"keys_only"`
	Arrangement     arrangement
}

type arrangement struct {
	Field      string
	Descending bool
	MinMod     int64 `json:"min_mod"`
	MaxMod     int64 `json:"max_mod"`
	MinCreate  int64 `json:"min_create"`
	MaxCreate  int64 `json:"max_create"`
}

type txnRequest struct {
	Compare          []comparison
	Success, Failure []request
}

type keySet struct {
	One, From *string
	Span      *[2]string
}

type comparison struct {
	Key, Relation string
	Range         *keySet
	Target        struct {
		Version, Create, Mod, Lease *int64
		Value                       *string
	}
}

type reply struct {
	Revision int64
	Body     response
}

type response struct {
	Put    *putResponse
	Delete *deleteResponse
	Range  *rangeResponse
	Txn    *txnResponse
}

type putResponse struct{ Prev *keyValue }

type deleteResponse struct {
	Deleted int64
	Prev    []keyValue
}

type rangeResponse struct {
	Kvs   []keyValue
	Count int64
	More  bool
}

type txnResponse struct {
	Succeeded bool
	Bodies    []response
}

// A key that does not exist has the version 0.
type keyValue struct {
	Key, Value     string
	Version, Lease int64
	Create         int64 `json:"create_revision"`
	Mod            int64 `json:"mod_revision"`
}

// An event of a watch on all keys. A deletion has no value.
type change struct {
	Revision int64
	Key      string
	Value    *string
	Lease    int64
}

// A variant without fields is a string. No such request or response concerns a key, so it stays empty.
func decodeVariant(text []byte, into any) error {
	if text[0] == '"' {
		return nil
	}
	return json.Unmarshal(text, into)
}

func (r *request) UnmarshalJSON(text []byte) error {
	type fields request
	err := decodeVariant(text, (*fields)(r))
	if r.Amend != nil {
		r.Put, r.Amend = r.Amend, nil
	}
	return err
}

func (r *response) UnmarshalJSON(text []byte) error {
	type fields response
	return decodeVariant(text, (*fields)(r))
}

func (keys keySet) has(key string) bool {
	switch {
	case keys.One != nil:
		return key == *keys.One
	case keys.Span != nil:
		return keys.Span[0] <= key && key < keys.Span[1]
	default:
		return *keys.From <= key
	}
}

func (txn *txnRequest) branch(succeeded bool) []request {
	if succeeded {
		return txn.Success
	}
	return txn.Failure
}

// Reports whether a member may answer from its own copy of the store. etcd also does so for a transaction without any
// operation. Cairn promises more for that request, so the model does too.
func (r request) isSerializable() bool {
	if r.Txn == nil {
		return r.Range != nil && r.Range.Serializable
	}
	for _, branch := range [][]request{r.Txn.Success, r.Txn.Failure} {
		for _, inner := range branch {
			if inner.Range == nil || !inner.Range.Serializable {
				return false
			}
		}
	}
	return len(r.Txn.Success)+len(r.Txn.Failure) > 0
}

// All numbers of a missing key are 0, and every comparison of its value fails.
func (c comparison) holds(kv keyValue) bool {
	var order int
	switch target := c.Target; {
	case target.Version != nil:
		order = cmp.Compare(kv.Version, *target.Version)
	case target.Create != nil:
		order = cmp.Compare(kv.Create, *target.Create)
	case target.Mod != nil:
		order = cmp.Compare(kv.Mod, *target.Mod)
	case target.Lease != nil:
		order = cmp.Compare(kv.Lease, *target.Lease)
	case kv.Version == 0:
		return false
	default:
		order = cmp.Compare(kv.Value, *target.Value)
	}
	switch c.Relation {
	case "Equal":
		return order == 0
	case "NotEqual":
		return order != 0
	case "Less":
		return order < 0
	case "Greater":
		return order > 0
	}
	panic("unknown relation " + c.Relation)
}

// A put cannot keep a field of a missing key. The error "key not found" then cancels the whole request.
func (put *putRequest) isValidFor(kv keyValue) bool {
	return kv.Version > 0 || put.Value != nil && put.Lease != nil
}

// Returns the key after a put at a revision.
func (put *putRequest) apply(kv keyValue, revision int64) keyValue {
	if kv.Version == 0 {
		kv.Create = revision
	}
	kv.Key = put.Key
	if put.Value != nil {
		kv.Value = *put.Value
	}
	if put.Lease != nil {
		kv.Lease = *put.Lease
	}
	kv.Mod = revision
	kv.Version++
	return kv
}
