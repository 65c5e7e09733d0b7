package redisconn

// Each stream and each consumer has a connection of its own, so a connection keeps only small buffers.
// To avoid an allocation for every large batch, the connections of a client share a few large ones.
const (
	maxSpareBuffers = 8
	maxSpareBytes   = 1 << 20
)

// spareBuffers holds large buffers that no connection is using. The nil value holds none.
type spareBuffers chan []byte

// take returns an empty buffer with a capacity of at least n bytes.
func (s spareBuffers) take(n int) []byte {
	if n <= maxSpareBytes {
		select {
		case buffer := <-s:
			if cap(buffer) >= n {
				return buffer[:0]
			}
		default:
		}
	}
	return make([]byte, 0, n)
}

// release offers a buffer to other connections. The caller must not use the buffer afterwards.
func (s spareBuffers) release(buffer []byte) {
	if cap(buffer) > maxSpareBytes {
		return
	}
	select {
	case s <- buffer:
	default:
	}
}
