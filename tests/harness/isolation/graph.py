"""A directed graph with labeled edges, and short cycles in it."""

from collections import defaultdict, deque

#: Limits the time spent on one strongly connected component. The first search always finds a cycle.
_MAX_SEARCHES = 100


class Graph:
    def __init__(self):
        self.successors, self.predecessors = defaultdict(dict), defaultdict(dict)

    def add(self, source, target, label):
        if source != target and target not in self.successors[source]:
            self.successors[source][target] = self.predecessors[target][source] = label

    def cycles(self):
        """Disjoint cycles as lists of (source, label), at least one for each strongly connected component."""
        for component in self._components():
            members, reported = set(component), set()
            for cycle in sorted((self._shortest_cycle(start, members) for start in component[:_MAX_SEARCHES]), key=len):
                if reported.isdisjoint(nodes := [node for node, _ in cycle]):
                    reported.update(nodes)
                    yield cycle

    def _postorder(self):
        visited, stack = set(), [(None, iter(list(self.successors)))]
        while stack:
            node, successors = stack[-1]
            for successor in successors:
                if successor not in visited:
                    visited.add(successor)
                    stack.append((successor, iter(self.successors[successor])))
                    break
            else:
                stack.pop()
                if stack:
                    yield node

    def _components(self):
        """Those with several nodes, by Kosaraju's algorithm."""
        assigned = set()
        for root in reversed(list(self._postorder())):
            component = [] if root in assigned else [root]
            assigned.add(root)
            for node in component:
                found = [predecessor for predecessor in self.predecessors[node] if predecessor not in assigned]
                assigned.update(found)
                component.extend(found)
            if len(component) > 1:
                yield component

    def _shortest_cycle(self, start, members):
        following, queue = {}, deque([start])
        while start not in following:
            node = queue.popleft()
            for predecessor in self.predecessors[node]:
                if predecessor in members and predecessor not in following:
                    following[predecessor] = node
                    queue.append(predecessor)
        nodes = [start]
        while following[nodes[-1]] != start:
            nodes.append(following[nodes[-1]])
        return [(node, self.successors[node][following[node]]) for node in nodes]
