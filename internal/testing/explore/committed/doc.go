// Package committed is an exhaustive model of the protocol for committed reads and for recovery after
// Redis has lost data. It contains only tests.
//
// The comment of package internal/actors/recovery explains the protocol. The model calls that
// package's decisions (Needed, FirstPhase, Plan and Hold), and imitates the Lua scripts and the
// publisher.
//
// # The model
//
// The model has one stream, one archive, two copies of Redis, two archivers and one consumer
// group. It makes no assumption about clocks or leases: a writer picks any ID that it can
// reserve in the archive, and both archivers run concurrently and may stall or crash between any two
// steps. A stalled archiver also stands for a write that reaches the archive after its caller has
// timed out.
//
// A step is one Redis script or one archive call, with these simplifications: the lookup after a
// lost reply, the VERIFY round of IfLast, the storing of a position, and a read between two checks
// are one step each. A handler acknowledges immediately. Several members, erasure, expiry, XTRIM
// and XDEL by other programs, and a wrong archive are not modelled.
//
// The long tests check the protocol with two records, and show that each safeguard is needed. The
// nightly check uses three records, which takes several minutes:
//
//	scripts/test.sh --long ./internal/testing/explore/committed -records 3
package committed
