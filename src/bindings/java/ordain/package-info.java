/** Client for Ordain, a fault-tolerant sequencer for distributed transactions. The guide is docs/java.md. */
package ordain;
