package main

import (
	"math/rand/v2"
	"slices"
	"strings"
)

// A code is a secret or a guess: codeLength different emojis.
const (
	emojis     = "🍎🍋🍇🍉🍒🥝🍍🥥🌶🌽🍄🥕"
	codeLength = 6
)

func randomCode() string {
	all := []rune(emojis)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return string(all[:codeLength])
}

func validCode(code string) bool {
	row := []rune(code)
	for i, emoji := range row {
		if !strings.ContainsRune(emojis, emoji) || slices.Contains(row[:i], emoji) {
			return false
		}
	}
	return len(row) == codeLength
}

// verdict is the result of a guess. Only its player may see it.
type verdict struct {
	// Off is the distance of each emoji from its place in the secret, or -1 if the secret lacks it.
	Off [codeLength]int `json:"off"`
	// Score counts 100 for each emoji of the secret, less 20 for each place that it is off.
	Score int `json:"score"`
}

func judge(secret, code string) (v verdict) {
	for i, emoji := range []rune(code) {
		place := slices.Index([]rune(secret), emoji)
		if place < 0 {
			v.Off[i] = -1
			continue
		}
		v.Off[i] = max(place-i, i-place)
		v.Score += 100 - 20*v.Off[i]
	}
	return v
}
