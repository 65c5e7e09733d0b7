package keyspace

import (
	"strings"
)

// Slots is the number of slots of a Redis Cluster.
const Slots = 16384

// Slot returns the cluster slot of a key: CRC16 (XMODEM: polynomial 0x1021,
// initial value 0) of its hash tag, modulo 16384. The hash tag is the text between
// the first '{' and the next '}', or the whole key if that text is empty. Source:
// Redis Cluster specification, "Hash tags".
func Slot(key string) uint16 {
	key = hashTag(key)
	var crc uint16
	for i := range len(key) {
		crc = crc<<8 ^ crcTable[byte(crc>>8)^key[i]]
	}
	return crc % Slots
}

func hashTag(key string) string {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, closed := strings.Cut(rest, "}"); closed && tag != "" {
		return tag
	}
	return key
}

var crcTable = func() (t [256]uint16) {
	for i := range t {
		crc := uint16(i) << 8
		for range 8 {
			if crc&0x8000 != 0 {
				crc = crc<<1 ^ 0x1021
			} else {
				crc <<= 1
			}
		}
		t[i] = crc
	}
	return t
}()
