package evtid

const MaxTail = maxTail

var ParseBrand = parseBrand[string]
