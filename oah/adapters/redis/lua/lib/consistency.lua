-- Consistency checks between session hashes and ready sets. A nil `ws` selects the age index (`ready:since`), which
-- lists the ready sessions of all workspaces in a lane and class.
-- uses: session ring

local function confirms(s, lane, class, ws)
  return s.state == 'ready' and s.lane == lane and s.class == class and (not ws or s.ws == ws)
end

local function is_fully_indexed(s)
  local field = ring_field(s.lane, s.class)
  return call('ZSCORE', key_since(s.lane, s.class), s.id) and call('ZSCORE', key_ready(s.lane, s.class, s.ws), s.id)
    and (call('ZSCORE', key_ring(s.lane, s.class), s.ws) or call('SISMEMBER', key_capped_rings(s.ws), field) == 1)
end
