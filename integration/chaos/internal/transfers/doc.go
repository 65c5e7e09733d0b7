// Package transfers is the chaos test's scenario for entities that work together.
//
// Worker processes order timed transfers between accounts. A deadline releases each transfer, and a
// consumer group then books a debit and a credit with DoFor. Meanwhile, [Run] kills processes, wipes
// or replaces Redis, seeks the group, and restores backups that were taken under load.
//
// bank.go is the application, and worker.go runs it. deployment.go starts the processes, faults.go
// disrupts them, and ledger.go contains the rules.
//
// [RunYear] uses the same deployments to simulate a year with the test clock. Its files begin with "year".
// year_bank.go contains the releases of the application, year_incidents.go what happens to them, and
// year_model.go and year_costs.go the rules.
package transfers
