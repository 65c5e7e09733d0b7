package memredis

import (
	"slices"
)

// maxSubscriberBacklog is the number of unsent bytes at which a subscriber is disconnected, as in
// Redis, so that a slow subscriber can neither block publishers nor exhaust memory.
const maxSubscriberBacklog = 32 << 20

// subscribe is SUBSCRIBE for one channel.
func subscribe(c *client, a *arguments) (any, error) {
	channel := a.word()
	if err := a.end(); err != nil {
		return nil, err
	}
	if !slices.Contains(c.channels, channel) {
		c.channels = append(c.channels, channel)
		c.server.subscribers[channel] = append(c.server.subscribers[channel], c)
	}
	return []any{"subscribe", channel, len(c.channels)}, nil
}

func (c *client) unsubscribe() {
	for _, channel := range c.channels {
		removeClient(c.server.subscribers, channel, c)
	}
	c.channels = nil
}

func publish(c *client, a *arguments) (any, error) {
	channel, payload := a.word(), a.word()
	if err := a.end(); err != nil {
		return nil, err
	}
	subscribers := slices.Clone(c.server.subscribers[channel])
	for _, subscriber := range subscribers {
		subscriber.out.add([]string{"message", channel, payload})
		subscriber.out.flush()
		if subscriber.out.size() > maxSubscriberBacklog {
			subscriber.disconnect()
		}
	}
	return len(subscribers), nil
}

func ping(c *client, a *arguments) (any, error) {
	message, hasMessage := "", a.more()
	if hasMessage {
		message = a.word()
	}
	switch {
	case len(c.channels) > 0:
		return []string{"pong", message}, a.end()
	case hasMessage:
		return message, a.end()
	}
	return status("PONG"), nil
}
