// The two byte formats. Integers are little-endian, and fields have no padding.
#pragma once

#include "cluster.hpp"

#include <cstdint>
#include <string>

namespace dkv {

using Bytes = std::string;

using StringCluster = Cluster<Bytes, Bytes>;                  // of five replicas in the exams
using IntegerCluster = Cluster<std::int64_t, std::int64_t>;  // of three nodes

// DSEDKV20: the store of one replica, with its position in the log.
Bytes snapshot(const StringCluster::Member& replica);

// DSEDIST2: one node with its whole log, committed or not, and its store.
Bytes snapshot(std::uint8_t id, const IntegerCluster::Member& node);

// The results of the exams: the leader's snapshot, which all replicas must share (or std::runtime_error is thrown), and
// the concatenated snapshots of all nodes.
Bytes answer(const StringCluster& cluster);
Bytes answer(const IntegerCluster& cluster);

// In lowercase hexadecimal digits.
std::string sha256(const Bytes& bytes);

}  // namespace dkv
