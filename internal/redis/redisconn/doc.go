// Package redisconn manages redigo connections to a single Redis server, a Sentinel deployment or a
// Redis Cluster. The stream commands are in package redislog.
//
// [Client.With] finds the server that owns a key, and lends out a pooled [Conn]. Blocking reads and
// pipelines use dedicated connections from [Client.Dial] or [Client.Subscribe].
//
// An error reply becomes a [*ServerError], whose [Class] tells the caller how to react. A timeout,
// a cancelled context or a malformed reply becomes a [*ConnError] and always closes the connection,
// so that a delayed reply can never reach the wrong caller.
//
// ASK redirections are not followed. While a cluster migrates a slot, commands on its keys wait.
package redisconn
