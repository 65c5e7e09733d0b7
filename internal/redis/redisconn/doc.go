// Package redisconn connects to Redis through redigo: to one server, to the primary that
// sentinels name, or to the nodes of a cluster. It knows no streams; redislog has the commands.
//
// Read client.go first. [Client.With] finds the server of a key (topology.go) and borrows a
// [Conn] from its [redis.Pool]. Commands that block or stream use [Client.Dial] or
// [Client.Subscribe]. redigo encodes commands and decodes replies, on a socket that bounds what a
// peer can make it allocate (conn.go).
//
// A rejected command is a [*ServerError], classified in errors.go. A timeout, a cancelled context or
// a malformed reply is a [*ConnError] and closes the connection, so no reply reaches the wrong caller.
//
// While a cluster moves a slot, commands on its keys wait: ASK is not followed.
package redisconn
